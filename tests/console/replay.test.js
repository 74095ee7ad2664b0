// The page Replay: playing in the browser, into a topic, and the retry of dead letters.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster, HOSTILE, confirm, inspect, shownCommand, signIn } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

const START = Date.parse("2013-06-13T08:00Z");

/** @param {Cluster} cluster @param {string} topic @param {object[]} records */
async function fill(cluster, topic, records) {
  await cluster.quire("topic", "create", topic, "--partitions", "3");
  await cluster.shell(`quire produce ${topic} --input ndjson`, records.map((record) => `${JSON.stringify(record)}\n`).join(""));
}

/** Returns "partition/offset" of each row, oldest first. @param {Page} page */
async function rows(page) {
  const links = await page.locator("tr.record a").evaluateAll((all) => all.map((link) => link.getAttribute("href") ?? ""));
  return links.map((link) => link.split("/records/")[1]).reverse();
}

/** @param {Page} page @param {string} label */
async function figure(page, label) {
  return Number((await page.locator(`dt:has-text("${label}") + dd`).innerText()).replaceAll(",", ""));
}

/** @param {Page} page @param {number} count */
const waitForRows = (page, count) => page.locator("tr.record").nth(count - 1).waitFor({ state: "attached" });

test("a read-only console plays each record once, across steps, a shared address and a change of speed", async (t) => {
  const cluster = await Cluster.start(t);
  // Four records share each timestamp, and every seventh goes back in time.
  const minute = (/** @type {number} */ index) => Math.floor(index / 4) * 6 - (index % 7 === 6 ? 5 : 0);
  const hour = Array.from({ length: 40 }, (_, index) =>
    ({ key: `N${index}`, value: index === 1 ? HOSTILE : { flight: index }, timestamp: START + minute(index) * 60_000 }));
  const burst = Array.from({ length: 500 }, (_, index) => ({ key: `B${index}`, value: "early", timestamp: START - 1_800_000 }));
  await fill(cluster, "flights", [...burst, ...hour]);
  const page = await signIn(t, (await cluster.console("--read-only")).link);
  await page.goto("/replay");
  await inspect(page, "replay-start");
  await page.getByLabel("Topic").fill("flights");
  await page.keyboard.press("Enter");
  await page.getByText("The topic has at most 540 records").waitFor();
  assert.equal(await page.getByLabel("From (UTC)").inputValue(), "2013-06-13T07:55:00Z");
  assert.equal(await page.locator("form.change").count(), 0);

  await page.getByLabel("Speed").selectOption("1");
  await page.waitForURL(/speed=1&/);
  await page.getByRole("link", { name: "Rewind" }).click();
  await page.getByText("Paused").waitFor();
  const command = await page.locator("main .command code").innerText();
  const expected = (await cluster.shell(`${command.replace("--speed 1", "--flat-out")} --format '%p/%o\\n'`)).trim().split("\n");
  assert.equal(expected.length, 40);
  for (let count = 1; count <= 10; count++) {
    const ended = page.waitForEvent("requestfailed", (request) => request.url().includes("step=true"));
    await page.keyboard.press("n");
    await Promise.all([ended, waitForRows(page, count)]);
  }
  assert.deepEqual(await rows(page), expected.slice(0, 10));

  await page.goto(page.url());
  await waitForRows(page, 10);
  await page.getByText(/\b40 records in all/).waitFor();
  assert.deepEqual(await rows(page), expected.slice(0, 10));
  await inspect(page, "replay-paused");
  await page.getByRole("button", { name: "Play" }).click();
  await waitForRows(page, 12);
  await page.getByRole("button", { name: "Pause" }).click();
  assert.deepEqual(await rows(page), expected.slice(0, 12));
  await page.getByLabel("Skip silences").click();
  await page.waitForURL(/skip=true/);
  await page.getByRole("button", { name: "Play" }).click();
  await waitForRows(page, 16);
  await page.getByLabel("Speed").selectOption("3600");
  await page.waitForURL(/speed=3600/);
  await page.getByText("Finished").waitFor();
  await waitForRows(page, 40);
  assert.deepEqual(await rows(page), expected);
  assert.deepEqual([await figure(page, "Records played"), await figure(page, "Left out")], [40, 0]);

  await page.getByRole("link", { name: "Earlier" }).click();
  await page.getByText("at most 500 records in all").waitFor();
  await page.getByText("Finished").waitFor();
  const drawn = (await rows(page)).length;
  assert.ok(drawn >= 50 && drawn <= 100, `${drawn} rows`);
  assert.deepEqual([await figure(page, "Records played"), await figure(page, "Left out")], [500, 500 - drawn]);
  const gaps = await page.locator("tr.left-out:visible").allInnerTexts();
  assert.equal(gaps.reduce((sum, text) => sum + parseInt(text), 0), 500 - drawn);

  await page.goto(`/replay?${new URLSearchParams({ topic: "flights", from: HOSTILE })}`);
  await page.getByText("is not a time").waitFor();
  await inspect(page, "replay-bad-time");
});

test("a stopped copy names the command that completes it, and dead letters return to their group", async (t) => {
  const cluster = await Cluster.start(t);
  const values = async (/** @type {string} */ topic) =>
    (await cluster.json("replay", topic, "--flat-out")).map(({ value }) => value).sort();
  await fill(cluster, "orders", [0, 0, 0, 30, 30, 50].map((minute, index) =>
    ({ key: `k${index}`, value: `v${index}`, timestamp: START + minute * 60_000 })));
  await cluster.quire("topic", "create", "copy");
  const page = await signIn(t, (await cluster.console()).link);
  await page.goto("/replay?topic=orders&from=2013-06-13T08:00Z");
  const copy = page.locator("form.change");
  for (const [into, text] of [["cpoy", 'no topic "cpoy"'], ["orders", "is replayed into itself"]]) {
    await copy.getByLabel("Destination").fill(into);
    await page.keyboard.press("Enter");
    await page.locator("dialog[open]").getByText(text).waitFor();
    await page.keyboard.press("Escape");
  }
  assert.equal(await page.getByText("Retry dead letters").count(), 0);
  await copy.getByLabel("Destination").fill("copy");
  await copy.getByLabel("Speed").selectOption("1");
  await copy.getByRole("button").click();
  await page.getByText("Replay orders into copy?").waitFor();
  assert.equal(await page.locator(".effect pre").textContent(), (await cluster.shell(`${await shownCommand(page)} --dry-run`)).trimEnd());
  await inspect(page, "replay-into");
  await confirm(page);
  await page.getByText('3 records acknowledged by "copy", of at most 6').waitFor();
  await page.getByRole("button", { name: "Stop" }).click();
  await page.getByText('stopped 3 records acknowledged by "copy".').waitFor();
  await inspect(page, "replay-stopped");
  await cluster.shell((await page.locator(".command code").innerText()).replace("--speed 1", "--flat-out"));
  assert.deepEqual(await values("copy"), await values("orders"));

  // The confirmation sends nothing if a late record has entered the window, or if the destination is another topic now.
  await cluster.quire("topic", "create", "small", "--config", "max.message.bytes=2048");
  const previewCopy = async (/** @type {string} */ into) => {
    await page.goto("/replay?topic=orders&from=2013-06-13T08:00Z");
    await copy.getByLabel("Destination").fill(into);
    await copy.getByRole("button").click();
    await page.getByText(`Replay orders into ${into}?`).waitFor();
  };
  const late = JSON.stringify({ value: "x".repeat(5000), timestamp: START + 55 * 60_000 });
  await previewCopy("copy");
  await cluster.shell("quire produce orders --input ndjson", `${late}\n`);
  await assert.rejects(confirm(page), /nothing was sent/);
  await previewCopy("copy");
  await cluster.shell("quire topic delete copy && quire topic create copy");
  await assert.rejects(confirm(page), /nothing was sent/);
  assert.deepEqual(await values("copy"), []);
  await previewCopy("small");
  await confirm(page);
  await page.getByText(/before it, 6 records acknowledged by "small", 1 failed/).waitFor();
  await cluster.quire("topic", "alter", "small", "--config", "max.message.bytes=100000");
  await cluster.shell(await page.locator(".command code").innerText());
  assert.deepEqual(await values("small"), await values("orders"));

  const letter = (/** @type {string} */ topic, /** @type {string} */ value) => {
    const origin = { topic, partition: "2", offset: "0", timestamp: `${START}`, group: "billing", attempts: "3", error: HOSTILE };
    return { value, headers: Object.fromEntries(Object.entries(origin).map(([name, text]) => [`quire.dead.${name}`, text])) };
  };
  await fill(cluster, "billing.dead", [letter("orders", "again"), letter(HOSTILE, "lost"), { value: "no letter" }]);
  await page.goto(`/replay?topic=billing.dead&from=${new Date(Date.now() - 60_000).toISOString()}&speed=3600`);
  await page.getByText("End of the log").waitFor();
  await page.getByRole("button", { name: "Retry billing" }).waitFor();
  await inspect(page, "replay-dead-letters");
  await page.getByRole("button", { name: "Retry billing" }).click();
  await page.getByText("1 dead letter would be retried, 1 failed.").waitFor();
  await inspect(page, "replay-retry");
  const command = await shownCommand(page);
  await assert.rejects(values("dlq.billing.retries"), /no topic/);
  await confirm(page);
  await page.getByText("1 dead letter retried, 1 failed.").waitFor();
  assert.deepEqual(await values("dlq.billing.retries"), ["again"]);
  await assert.rejects(cluster.shell(command), /0 dead letters retried, 1 failed/);
  assert.deepEqual(await values("dlq.billing.retries"), ["again"]);
  assert.ok(!(await values("orders")).includes("again"));
});

test("outstanding letters of any age are counted, linked and retried once", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.quire("topic", "create", "orders", "--partitions", "1");
  await cluster.quire("group", "reset", "billing", "--topic", "orders", "--to", "end");
  const origin = { topic: "orders", partition: "0", offset: "99", timestamp: `${START}`, group: "billing", attempts: "3", error: "down" };
  const headers = Object.fromEntries(Object.entries(origin).map(([name, text]) => [`quire.dead.${name}`, text]));
  const letter = (/** @type {number} */ day) => ({ key: `k${day}`, value: `v${day}`, timestamp: START + day * 86_400_000, headers });
  await fill(cluster, "billing.dead", [0, 1, 2, 3, 4, 5, 6].map(letter));
  const page = await signIn(t, (await cluster.console()).link);

  await page.goto("/group?name=billing");
  await page.getByText("billing.dead has 7 outstanding dead letters").waitFor();
  await inspect(page, "group-dead-letters");
  await page.getByRole("button", { name: "Retry dead letters" }).click();
  await page.getByText("7 dead letters would be retried.").waitFor();
  await page.keyboard.press("Escape");
  await page.getByRole("link", { name: "Retry", exact: true }).click();
  await page.getByRole("button", { name: "Retry billing" }).waitFor();

  await cluster.quire("group", "retry", "billing", "--key", "k3");
  await page.goto("/");
  await page.getByText("6 dead letters are outstanding").waitFor();
  assert.equal(await page.getByText("@sent").count(), 0);
  await inspect(page, "now-dead-letters");
  await page.getByRole("link", { name: "Dead letters of billing.dead" }).click();
  await page.getByRole("button", { name: "Retry billing" }).waitFor();
  await inspect(page, "retry");
  await page.getByRole("button", { name: "Retry billing" }).click();
  await page.getByText("6 dead letters would be retried.").waitFor();
  // The preview has not shown this letter, so it stays outstanding.
  await cluster.shell("quire produce billing.dead --input ndjson", JSON.stringify(letter(7)));
  await confirm(page);
  await page.getByText("6 dead letters retried.").waitFor();
  const values = (await cluster.json("consume", "orders", "--group", "billing", "--no-follow")).map(({ value }) => value);
  assert.deepEqual(values.sort(), ["v0", "v1", "v2", "v3", "v4", "v5", "v6"]);
  await page.goto("/replay/retry?topic=billing.dead");
  await page.getByText("billing.dead has 1 outstanding dead letter.").waitFor();
});

test("the typed hour of late records is copied exactly, once, and into the partitions of its keys", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.quire("topic", "create", "late", "copy", "--partitions", "3");
  // The records of three hours arrive in a scrambled order.
  const records = Array.from({ length: 180 }, (_, index) =>
    ({ key: `k${index}`, value: `v${index}`, timestamp: START + ((index * 77) % 180) * 60_000 }));
  await cluster.shell("quire produce late -i ndjson --partitioner crc32", records.map((record) => JSON.stringify(record)).join("\n"));
  const places = async (/** @type {string[]} */ ...selection) =>
    (await cluster.json("consume", ...selection)).map(({ key, partition }) => `${key} ${partition}`).sort();
  const expected = await places("late", "--from", "2013-06-13T09:00Z", "--until", "2013-06-13T10:00Z");
  const inHour = records.filter(({ timestamp }) => Math.floor((timestamp - START) / 3_600_000) === 1);
  assert.deepEqual(expected.map((place) => place.split(" ")[0]).sort(), inHour.map(({ key }) => key).sort());

  const page = await signIn(t, (await cluster.console()).link);
  for (const outcome of ['60 records acknowledged by "copy".', "60 copied before."]) {
    await page.goto("/replay?topic=late&from=2013-06-13T08:00Z");
    await page.getByLabel("From (UTC)").fill("2013-06-13T09:00Z");
    await page.getByLabel("Destination").fill(" copy ");
    await page.keyboard.press("Enter");
    await page.locator("dialog[open]").getByText("with crc32").waitFor();
    await confirm(page);
    await page.getByText(outcome).waitFor();
    assert.deepEqual(await places("copy"), expected);
  }

  await page.goto("/topics/late");
  await page.getByLabel("From").fill("2013-06-13T09:00Z");
  await page.getByLabel("Until").fill("2013-06-13T10:00Z");
  const link = page.getByRole("link", { name: "NDJSON" });
  await link.dispatchEvent("contextmenu");
  assert.match((await link.getAttribute("href")) ?? "", /from=2013-06-13T09%3A00Z&until=2013-06-13T10%3A00Z/);
  await page.getByRole("button", { name: "Search" }).click();
  await waitForRows(page, 50);

  await page.goto("/topics/late?tail=true");
  await page.getByText("Waiting for new records.").waitFor();
  await cluster.quire("produce", "late", "new");
  await page.locator("tr.record a").first().click();
  await page.waitForURL(/\/records\//);
  await page.goBack();
  await waitForRows(page, 1);
});
