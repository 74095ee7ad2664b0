// The first page, and the lists of topics and groups.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster, confirm, inspect, shownCommand, signIn } from "./harness.js";

const GROUP = "<img src=x onerror=alert(1)>\u202eabc";

test("an empty cluster offers the sample, and the page and the lists then follow its topics and groups", async (t) => {
  const cluster = await Cluster.start(t);
  const page = await signIn(t, (await cluster.console()).link);
  const sentence = (/** @type {RegExp} */ name) => page.getByRole("heading", { level: 1, name }).waitFor();
  const figure = (/** @type {string} */ label, /** @type {RegExp} */ hasText) =>
    page.locator(".stats > div", { hasText: label }).locator("dd", { hasText }).waitFor();
  const names = () => page.locator("tbody td:first-child a").allInnerTexts();
  const flights = async () =>
    (await cluster.json("topic", "list")).filter(({ name }) => name === "flights").map((it) => [it.partitions, it.records]);

  await sentence(/^The broker is well.*; there are no topics yet$/);
  await inspect(page, "now-empty");
  await page.getByRole("button", { name: "Load the sample flights" }).click();
  const command = await shownCommand(page);
  assert.deepEqual(await flights(), []);
  await cluster.shell(command);
  assert.deepEqual(await flights(), [[8, 11045]]);
  await cluster.quire("topic", "delete", "flights", "--yes");
  await confirm(page);
  assert.deepEqual(await flights(), [[8, 11045]]);

  await cluster.quire("topic", "create", "events");
  await cluster.quire("group", "reset", GROUP, "--topic", "flights", "--to", "beginning", "--yes");
  await cluster.quire("group", "reset", "done", "--topic", "flights", "--to", "end", "--yes");
  await page.goto("/");
  // The departures are from 2013, but they have waited only since they were written.
  await sentence(/; <img.*abc (needs attention|is \d+ seconds behind and has no members)$/);
  await figure("Lag in records", /^11,045$/);
  await figure("Records written/s", /^\d/);
  const finding = page.locator(".findings li", { hasText: "no member processes its 11,045 waiting records" });
  await page.locator("h1.warning").waitFor();
  await figure("Topics", /^3$/);
  const explained = cluster.shell(await finding.locator("code").innerText());
  assert.match(await explained, /11,045 waiting records/);
  await page.locator(".u-legend", { hasText: "flights" }).waitFor();
  await inspect(page, "now");

  await page.getByRole("link", { name: "Topics", exact: true }).click();
  await page.getByRole("link", { name: "Offsets", exact: true }).click();
  await page.locator("th[aria-sort=descending]").waitFor();
  assert.deepEqual(await names(), ["flights", "events", "__consumer_offsets"]);
  await inspect(page, "topic-list");
  await page.keyboard.press("/");
  await page.keyboard.type("EVE\n");
  await page.waitForURL("/s/*/topics?filter=EVE&sort=-records");
  await cluster.quire("produce", "events", "one");
  await page.locator("tbody td:nth-child(4)", { hasText: /^1$/ }).waitFor();
  assert.deepEqual(await names(), ["events"]);

  // A page without figures of its own keeps the monitor sampling.
  await page.goto("/topics/flights");
  const left = Date.now();
  await page.waitForTimeout(7000);
  const returned = Date.now();
  await page.goto("/");
  const samples = async () => JSON.parse((await page.locator(".chart .data").first().textContent()) ?? "").times;
  while ((await samples()).length === 0) await page.waitForTimeout(100);
  assert.ok((await samples()).some((/** @type {number} */ time) => time > left + 3000 && time < returned));

  await page.goto("/topics/events");
  await page.getByRole("link", { name: "Consumer groups" }).click();
  await page.getByText("No name matches the filter.").waitFor();
  await page.goto("/topics/flights");
  await page.getByRole("link", { name: "Consumer groups" }).click();
  await page.getByRole("row", { name: /^done .* caught up$/ }).waitFor();
  await page.setViewportSize({ width: 390, height: 900 });
  await page.getByText("idle", { exact: true }).waitFor();

  await page.goto("/groups?sort=lag");
  await page.getByRole("cell", { name: "11,045" }).waitFor();
  assert.deepEqual(await names(), ["done", GROUP.replace("\u202e", "\\u{202e}")]);
  await inspect(page, "group-list");
  assert.equal((await page.goto("/groups?sort=colour"))?.status(), 400);
  for (const unknown of ["/topics/x", "/topics/x/settings", "/replay?topic=x", "/group?name=x"]) {
    assert.equal((await page.goto(unknown))?.status(), 404, unknown);
  }
});

test("a user who is not an administrator gets no verdict on the brokers, and a banner once revoked", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.quire("topic", "create", "orders");
  await cluster.quire("topic", "create", "private");
  await cluster.quire("user", "create", "reader", "--may", "consume:orders", "--out", "reader.toml");
  const reader = await signIn(t, (await cluster.console("--profile", "./reader.toml")).link);
  await reader.getByText("Only administrators and viewers may see the brokers' health and disks.").waitFor();
  await reader.getByRole("heading", { level: 1, name: /^No group .*is consuming$/ }).waitFor();
  await reader.goto("/topics");
  await reader.getByRole("link", { name: "orders" }).waitFor();
  assert.equal(await reader.getByRole("link", { name: "private" }).count(), 0);

  await reader.goto("/topics/orders/settings");
  assert.deepEqual(await reader.getByRole("button", { name: /Change replicas|Add partitions/ }).allInnerTexts(), []);
  await reader.goto("/topics/orders");
  assert.match((await reader.locator(".command code").first().textContent()) ?? "", /--profile[ =]\/\S+\/reader\.toml$/);
  await reader.goto("/topics");
  await cluster.quire("user", "revoke", "reader", "--yes");
  await reader.locator(".banner", { hasText: "certificate" }).waitFor();
});
