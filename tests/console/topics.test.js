// A topic's partitions, settings and changes.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster, HOSTILE, confirm, inspect, plain, shownCommand, signIn } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

/**
 * Fills fields by their labels, presses a button, and waits for its dialog.
 * @param {Page} page @param {Record<string, string>} fields @param {string} button
 */
async function preview(page, fields, button) {
  if (await page.locator("dialog[open]").count()) await page.keyboard.press("Escape");
  for (const [label, value] of Object.entries(fields))
    await page.locator("main .field", { hasText: label }).locator("input, textarea").fill(value);
  await page.getByRole("button", { name: button, exact: true }).click();
  return page.locator("dialog[open]").innerText();
}

test("topics are created, changed, written, trimmed and deleted as the shown commands do", async (t) => {
  const cluster = await Cluster.start(t, "--brokers", "3");
  const page = await signIn(t, (await cluster.console()).link);
  const describe = async (name = "orders") => (await cluster.json("topic", "describe", name))[0];
  const logStarts = async () => (await describe()).partitions.map((/** @type {any} */ it) => it.log_start);

  await t.test("the broker checks a new topic", async () => {
    await page.goto("/new-topic");
    await inspect(page, "new-topic");
    await page.getByLabel("Name", { exact: true }).fill("my orders");
    assert.equal(await page.locator("input[name=name]:invalid").count(), 1);
    assert.match(await preview(page, { Name: "orders ", Retention: "30" }, "Preview"), /retention.ms=30 has no unit/);
    assert.match(await preview(page, { Name: "orders", Replicas: "4" }, "Preview"), /4 replicas: expected 1 to 3/);
    assert.match(await preview(page, { Partitions: "2", Replicas: "1", Retention: "30d", Further: "sync=interval\n" }, "Preview"),
      /2 partitions and 1 replica/);
    await cluster.shell((await shownCommand(page)).replace("orders", "twin"));
    await confirm(page);
    const [created, twin] = [await describe(), await describe("twin")];
    assert.deepEqual(created.overrides, { "retention.ms": "2592000000", sync: "interval" });
    assert.deepEqual([twin.overrides, twin.partitions.length, twin.replicas], [created.overrides, 2, 1]);
  });

  await t.test("the form and its command write the same record", async () => {
    const records = [
      { key: HOSTILE, value: `\n${HOSTILE}\n\n it's \\n $HOME\n`, headers: `-a=${HOSTILE}\n-a=` },
      { key: "-k", value: "--help", headers: "" },
      { key: "", value: "", headers: "" },
      { key: "", value: "-", headers: "a=b" },
      { key: "gone", value: null, headers: "" },
      { key: "", value: "x".repeat(140_000), headers: "" },
    ];
    for (const [index, { key, value, headers }] of records.entries()) {
      await page.goto("/topics/orders/produce");
      if (value === null) await page.getByLabel("Tombstone").check();
      await page.locator("[name=key]").fill(key);
      await page.locator("[name=value]").fill(value ?? "");
      await preview(page, { "Partition,": "1", Headers: headers }, "Preview");
      if (index === 0) await inspect(page, "produce");
      await cluster.shell("bash", await shownCommand(page));
      await confirm(page);
      assert.equal(plain(new URL(page.url()).pathname), `/topics/orders/records/1/${2 * index + 1}`);
    }
    const written = (await cluster.json("consume", "orders", "--no-follow")).map(({ key, value, headers }) => ({ key, value, headers }));
    for (const [index, { key, value }] of records.entries()) {
      assert.deepEqual(written[2 * index + 1], written[2 * index]);
      assert.deepEqual([written[2 * index].key ?? "", written[2 * index].value], [key, value]);
    }
    assert.deepEqual(written[1].headers, [{ key: "-a", value: HOSTILE }, { key: "-a", value: "" }]);
  });

  await t.test("a setting is changed and reset", async () => {
    await page.goto("/topics/orders/settings");
    await page.getByRole("link", { name: "Change retention.ms" }).click();
    assert.equal(await page.getByLabel("New value").inputValue(), "30d");
    await inspect(page, "settings");
    assert.match(await preview(page, { "New value": HOSTILE }, "Preview"), /expected a time such as 7d/);
    assert.match(await preview(page, { "New value": "2d" }, "Preview"), /From 30d .* to 2d [^]*may delete existing records/);
    await cluster.shell((await shownCommand(page)).replace("orders", "twin"));
    await confirm(page);
    for (const name of ["orders", "twin"]) assert.equal((await describe(name)).config["retention.ms"], "172800000");
    await page.getByRole("link", { name: "Change sync", exact: true }).click();
    assert.match(await preview(page, {}, "Reset to default"), /From interval to always/);
    await cluster.shell((await shownCommand(page)).replace("orders", "twin"));
    await confirm(page);
    await page.locator("main:focus").waitFor();
    for (const name of ["orders", "twin"]) assert.equal((await describe(name)).config.sync, "always");
  });

  await t.test("a trim deletes what its dry run showed", async () => {
    await page.goto("/topics/orders/settings");
    assert.match(await preview(page, { Before: "2h" }, "Preview the trim"), /no records[^]*--before \d{4}-\S+Z/);
    assert.match(await preview(page, { Before: "1000", "Only partitions": "1-1, 1" }, "Preview the trim"),
      /12 records from 1 partition[^]*can delete more/);
    assert.doesNotMatch(await preview(page, { Before: "5" }, "Preview the trim"), /can delete more/);
    await preview(page, { Before: "-10", "Only partitions": "0, 1" }, "Preview the trim");
    assert.doesNotMatch(await shownCommand(page), /--yes/, "a second run could delete more, so the command asks");
    await cluster.shell(`${await shownCommand(page)} --yes`);
    assert.deepEqual(await logStarts(), [0, 2]);
    assert.match(await preview(page, { Before: "end" }, "Preview the trim"), /at most 10 records from 1 partition/);
    await inspect(page, "trim");
    for (const partition of ["0", "1"]) await cluster.quire("produce", "orders", "later", "--partition", partition);
    await confirm(page);
    assert.deepEqual(await logStarts(), [0, 12]);
  });

  await t.test("partitions and replicas are added, and the table follows", async () => {
    await page.goto("/topics/orders/settings");
    await preview(page, { "New replica count": "3" }, "Change replicas");
    await cluster.quire("topic", "alter", "orders", "--replicas", "2");
    await assert.rejects(confirm(page), /have changed since the preview/);
    assert.equal((await describe()).replicas, 2);
    assert.match(await preview(page, { "New replica count": "3" }, "Change replicas"), /min.insync.replicas becomes 2/);
    await Promise.all([cluster.shell((await shownCommand(page)).replace("orders", "twin")), confirm(page)]);
    await page.getByText("Each partition of orders has 3 replicas").waitFor();
    await page.goto("/topics/orders/settings");
    await preview(page, { "New partition count": "3" }, "Add partitions");
    await cluster.shell((await shownCommand(page)).replace("orders", "twin"));
    await confirm(page);
    for (const { partitions, replicas, config } of [await describe(), await describe("twin")]) {
      assert.deepEqual([partitions.length, replicas, config["min.insync.replicas"]], [3, 3, "2"]);
    }
    await cluster.quire("produce", "orders", "live", "--partition", "1");
    await page.locator("tbody tr").nth(1).getByRole("cell", { name: "14", exact: true }).waitFor();
    await inspect(page, "partitions");
    assert.equal(plain(await page.getByLabel("Records of partition 2").getAttribute("href")), "/topics/orders?partition=2");
  });

  await t.test("a key follows partitions that were added elsewhere", async () => {
    await page.goto("/topics/orders/settings");
    await preview(page, { Before: "end" }, "Preview the trim");
    // The earlier records named their partition, so no hash fits the topic's keys.
    await cluster.quire("topic", "alter", "orders", "--partitions", "11", "--config", "key.partitioner=murmur2");
    await page.goto("/topics/orders/produce");
    await page.locator("[name=key]").fill("b");
    await preview(page, {}, "Preview");
    const { partition } = JSON.parse(await cluster.shell(`${await shownCommand(page)} --json`));
    assert.ok(partition >= 3, "the key belongs to a new partition");
    await confirm(page);
    assert.equal(plain(new URL(page.url()).pathname), `/topics/orders/records/${partition}/1`);
  });

  await t.test("a topic that was created again after the preview is left alone", async () => {
    await page.goto("/topics/twin/settings");
    await cluster.quire("produce", "twin", "old", "--partition", "0");
    for (const button of ["Preview the trim", "Delete the topic"]) {
      await preview(page, { Before: "end" }, button);
      await cluster.shell("quire topic delete twin && quire topic create twin && quire produce twin new");
      await assert.rejects(confirm(page), /created again after the preview/);
      assert.equal(await cluster.quire("consume", "twin", "--no-follow"), "new\n");
    }
    assert.match(await preview(page, {}, "Delete the topic"), /at most 1 record\b/);
    await cluster.shell((await shownCommand(page)).replace("twin", "orders"));
    await confirm(page);
    assert.deepEqual((await cluster.json("topic", "list")).filter((topic) => !topic.internal), []);
  });
});
