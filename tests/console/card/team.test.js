// The browser's part of `tests/kafka/run team-console`, which starts the cluster, the registry and the console.
import assert from "node:assert/strict";
import { test } from "node:test";

import { inspect, open } from "../harness.js";

test("a user who may read one topic finds an Avro record by a field", async (t) => {
  const link = process.env.CONSOLE_URL ?? assert.fail("run this through: tests/kafka/run team-console");
  const page = await open(t, `${link}topics`);
  const submit = () => Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
  await page.getByLabel("User").fill("support");
  await page.getByLabel("Password").fill(`${process.env.CONSOLE_PASSWORD}`);
  await submit();

  const orders = page.getByRole("link", { name: "orders", exact: true });
  await orders.waitFor();
  assert.doesNotMatch(await page.content(), /salaries/);
  await orders.click();
  for (const [condition, expected] of [
    ["address.city=city-7", '{"id":9007199254740999,"address":{"city":"city-7"}'],
    ["id=9007199254740993", '{"id":9007199254740993,"address":{"city":"city-1"}'],
  ]) {
    await page.getByLabel("JSON field").fill(condition);
    await submit();
    await page.locator("body[data-stream=ended]").waitFor();
    const rows = await page.locator("tr.record").allTextContents();
    assert.deepEqual(rows.map((row) => row.includes(expected)), [true], `${condition}: ${rows}`);
  }
  await inspect(page, "team-search");
  await page.locator("tr.record a").click();
  await page.locator("main", { hasText: /shop\.Order.*"total": "-12345678901234567890\.10"/s }).waitFor();

  const refused = await page.goto("/topics/salaries/records/0/0");
  assert.equal(refused?.status(), 403);
  assert.doesNotMatch(await page.content(), /confidential/);
});
