// The table of deleted topics.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster, confirm, inspect, signIn } from "./harness.js";

test("deleted topics show their size, and are undeleted, renamed and purged", async (t) => {
  const cluster = await Cluster.start(t);
  for (const name of ["orders", "logs", "drafts"]) {
    await cluster.quire("topic", "create", name, "--partitions", "1");
    await cluster.quire("produce", name, "before");
    await cluster.quire("topic", "delete", name);
  }
  await cluster.quire("topic", "create", "orders", "--partitions", "1");
  await cluster.quire("produce", "orders", "meanwhile");
  const page = await signIn(t, (await cluster.console()).link);
  const row = (/** @type {string} */ name) => page.locator("tbody tr", { hasText: name });

  for (const path of ["/topics/logs", "/topics/logs/settings", "/topics/logs/records/0/0", "/replay?topic=logs"]) {
    assert.equal((await page.goto(path))?.status(), 404);
    await page.getByRole("button", { name: "Undelete" }).waitFor();
  }
  await page.goto("/topics/orders/records/0/9");
  assert.equal(await page.getByRole("button", { name: "Undelete" }).count(), 0, "a newer topic has the name");

  await page.goto("/deleted-topics");
  assert.match(await row("orders").innerText(), /name in use\s+1\s+1\s+\d+\sB/);
  await inspect(page, "deleted-topics");

  await row("orders").getByRole("button", { name: "Undelete" }).click();
  assert.match(await page.locator("dialog[open]").innerText(), /at most 1 record[^]*orders-set-aside-/);
  await inspect(page, "undelete");
  await confirm(page);
  await cluster.shell(await page.locator("main .command code").innerText());
  assert.equal((await cluster.json("topic", "describe", "orders"))[0].partitions[0].high_watermark, 2);

  await row("logs").getByRole("button", { name: "Purge" }).click();
  await confirm(page);
  await inspect(page, "purged");

  await page.getByLabel("New name").fill("saved");
  await page.getByRole("button", { name: "Undelete under this name" }).click();
  await confirm(page);
  await cluster.quire("topic", "describe", "saved");
  await page.goto("/deleted-topics");
  assert.match(await page.locator("main").innerText(), /No deleted topic is kept/);
});
