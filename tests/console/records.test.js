// The records of a topic: paging, one record, search and tail.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";

import { Cluster, HOSTILE, inspect, plain, signIn } from "./harness.js";

const START = Date.parse("2013-06-13T08:00Z");

test("the records of a topic", async (t) => {
  const cluster = await Cluster.start(t);
  const { link, process: server } = await cluster.console();
  const page = await signIn(t, link);

  /** @param {string} topic @param {object[]} records */
  const produce = (topic, records) =>
    cluster.shell(`quire produce ${topic} --input ndjson`, records.map((it) => JSON.stringify(it)).join("\n"));
  /** @param {string} topic @param {string[]} flags */
  const create = (topic, ...flags) => cluster.quire("topic", "create", topic, "--config", "retention.ms=-1", ...flags);
  /** Returns `partition/offset` of each row. */
  const rows = () =>
    page.locator("tr.record a").evaluateAll((links) => links.map((it) => `${it.getAttribute("href")}`.split("/records/")[1]));
  /** @param {string | RegExp} hasText */
  const status = (hasText) => page.locator("#status", { hasText }).waitFor();
  const shownCommand = async () => `${await page.locator(".command code").textContent()}`;
  /** Returns `partition/offset` of each record that the page's command prints. */
  const printed = async () => (await cluster.shell(`${await shownCommand()} --format '%p/%o\\n'`)).split("\n").filter(Boolean);
  /** @param {string} name */
  const follow = (name) =>
    Promise.all([page.waitForEvent("load"), page.locator("main").locator("a, button").getByText(name, { exact: true }).click()]);
  const rowsOfAllPages = async (next = "Older") => {
    for (const all = []; ; await follow(next)) {
      await page.locator("body[data-stream=ended]").waitFor();
      all.push(...(await rows()));
      if ((await page.locator("a[rel=next]").count()) === 0) return all;
    }
  };

  // Every seventh record is late, and many have equal times.
  const orders = Array.from({ length: 130 }, (_, n) => ({
    key: `customer-${n % 9}`,
    value: { order: n, item: n % 2 ? "tea" : "coffee", price: 2.5 },
    timestamp: START + 60_000 * (n % 7 ? Math.floor(n / 4) : 0),
    headers: { region: n % 3 ? "eu" : "us" },
  }));
  await create("orders", "--partitions", "3", "--config", "key.index.enable=true");
  await produce("orders", [...orders, { key: HOSTILE, value: HOSTILE, timestamp: START + 3_600_000, headers: { [HOSTILE]: HOSTILE } }]);

  await t.test("pages show every record once, newest first", async () => {
    await page.goto("/topics/orders");
    await status("50 records of all 3 partitions");
    assert.match(await page.locator("tr.record").first().innerText(), /09:00:00.*alert\(1\)/s);
    await inspect(page, "records");
    assert.deepEqual((await rowsOfAllPages()).sort(), (await printed()).sort());
    await page.goto("/topics/orders?partition=1");
    assert.deepEqual(await rowsOfAllPages(), (await printed()).reverse());
  });

  await t.test("From alone shows the records at that position, and the replay starts there", async () => {
    await page.goto("/topics/orders?from=2013-06-13T08:05");
    await status("“Newer” continues it");
    assert.match(await page.locator("tr.record").first().innerText(), /08:05:00/);
    await page.setViewportSize({ width: 390, height: 900 });
    assert.match(await page.locator("tr.record").first().innerText(), /2013-06-13/);
    assert.deepEqual((await rowsOfAllPages("Newer")).sort(), (await printed()).sort());
    await follow("Replay from here");
    assert.equal(await page.getByLabel("From (UTC)").inputValue(), "2013-06-13T08:05:00Z");
    await page.setViewportSize({ width: 1440, height: 900 });
    await page.goto("/topics/orders?partition=1&from=5");
    assert.deepEqual(await rowsOfAllPages("Newer"), await printed());
    await page.goto("/topics/orders?key=customer-4&from=beginning");
    assert.deepEqual(await rowsOfAllPages("Newer"), await printed());
  });

  await t.test("a search finds the same records as its command", async () => {
    await page.goto("/topics/orders");
    await page.keyboard.press("/");
    await page.keyboard.type("tea");
    await page.getByLabel("Header").fill("region=us");
    await page.getByLabel("From").fill("2013-06-13T08:05");
    await page.getByLabel("Until").fill("2013-06-13T08:20");
    await follow("Search");
    await status(/Found 8 records .* Read 58 records in all 3 partitions, from 2013-06-13T08:05:00Z until .* complete/);
    assert.deepEqual((await rows()).sort(), (await printed()).sort());
    await inspect(page, "records-search");

    await page.goto("/topics/orders?key=customer-4");
    await status(/Found 14 records .* key index/);
    assert.deepEqual(await rows(), (await printed()).reverse());
    await page.goto(`/topics/orders?${new URLSearchParams({ text: HOSTILE })}`);
    await status("Found 1 record");
    assert.deepEqual(await rows(), await printed());
    await page.goto("/topics/orders?text=TEA");
    await status(/Found 0 records.*case and spaces must match/);
    await page.goto("/topics/orders?from=begining");
    await page.getByText('did you mean "beginning"?').waitFor();
  });

  await t.test("a search that loses its connection continues without repeating rows", async () => {
    await page.goto("/topics/orders?text=tea&header=region%3Dus");
    const whole = await rowsOfAllPages();
    const firstRows = await page.evaluate(() => new Promise((done) => {
      const source = new EventSource(`${document.body.getAttribute("data-events")}`);
      source.addEventListener("rows", ({ data, lastEventId }) => {
        source.close();
        done(`event: rows\nid: ${lastEventId}\ndata: ${data}\n\n`);
      });
    }));
    // The first connection breaks after the first rows.
    await page.route("**/records/events*", (route) => route.fulfill({ contentType: "text/event-stream", body: firstRows }), { times: 1 });
    await page.reload();
    await page.locator("body[data-stream=lost]").waitFor();
    const beforeLoss = (await rows()).length;
    assert.ok(beforeLoss > 0 && beforeLoss < whole.length);
    assert.deepEqual(await rowsOfAllPages(), whole);
  });

  await t.test("a record shows its parts", async () => {
    await page.goto("/topics/orders");
    await page.locator("tr.record a").first().click();
    await page.getByRole("region", { name: "Value" }).getByText("alert(1)").waitFor();
    await inspect(page, "record-hostile");
    assert.equal(await cluster.shell(await shownCommand()), `${HOSTILE}\n`);

    const origin = { topic: "orders", partition: "1", offset: "3", timestamp: "0", group: "billing", attempts: "3", error: HOSTILE };
    const headers = Object.fromEntries(Object.entries(origin).map(([name, value]) => [`quire.dead.${name}`, value]));
    const large = "<html>".repeat(900_000);
    await create("parts", "--partitions", "1", "--config", "max.message.bytes=8000000");
    // A trim removes whole batches.
    await produce("parts", [{ value: "trimmed" }]);
    await produce("parts", [
      { key_base64: "AAAABf88Yj4=", value: '{"b":1.10,"tags":["\\u00e9",null],"b":12345678901234567890}', headers },
      { key: "", value: null },
      { value: large },
    ]);
    await cluster.quire("topic", "trim", "parts", "--before", "1", "--yes");
    const content = async (/** @type {string} */ name) => page.getByRole("region", { name }).locator(".padded").innerText();

    await page.goto("/topics/parts/records/0/0");
    await page.getByText("has removed this record. The partition starts at offset 1.").waitFor();
    await follow("Next");
    assert.equal(await content("Value"), '{\n  "b": 1.10,\n  "tags": [\n    "é",\n    null\n  ],\n  "b": 12345678901234567890\n}');
    assert.match(await content("Key"), /^0000 +00 00 00 05 ff 3c 62 3e +\.{5}<b>/);
    assert.equal(plain(await page.locator(".notice a").getAttribute("href")), "/topics/orders/records/1/3");
    await inspect(page, "record");
    await follow("Next");
    assert.deepEqual([await content("Key"), await content("Value")], ["empty", "null"]);
    await follow("Next");
    await page.getByText(/The first 64.* of 5\.\d MiB/).waitFor();
    const [download] = await Promise.all([page.waitForEvent("download"), page.getByText("Download").click()]);
    assert.ok((await readFile(await download.path(), "utf8")) === large);
    await follow("Previous");
    assert.match(page.url(), /records\/0\/2$/);
  });

  await t.test("a tail counts the records that it leaves out, also during a pause", async () => {
    await page.goto("/topics/orders");
    await follow("Tail");
    await status("Waiting for new records.");
    await produce("orders", orders.slice(0, 3));
    await status("3 records arrived: 3 shown, 0 left out.");
    await page.keyboard.press("p");
    await produce("orders", orders);
    assert.equal((await rows()).length, 3);
    await page.getByRole("button", { name: "Resume" }).click();
    await status("133 records arrived: 53 shown, 80 left out.");
    assert.equal(new Set(await rows()).size, 53);
    await inspect(page, "records-tail");

    await page.getByLabel("Text").fill("tea");
    await follow("Apply");
    await status("Waiting for new records with the text “tea”.");
    await page.getByRole("button", { name: "Pause" }).click();
    await produce("orders", orders);
    await page.getByRole("button", { name: "Resume" }).click();
    await status("130 records arrived, 65 with the text “tea”: 50 shown, 15 left out.");
    assert.equal(await page.locator("tr.record", { hasText: "tea" }).count(), 50);
    assert.match(await shownCommand(), / consume orders --from end --contains tea --follow --profile dev$/);
  });

  await t.test("a lost connection is reported after the last row, and while a tail is paused", async () => {
    await page.getByRole("button", { name: "Pause" }).click();
    const ended = await signIn(t, (await cluster.console()).link);
    await ended.goto("/topics/orders");
    await ended.getByText("Connected", { exact: true }).waitFor();
    server.kill("SIGKILL");
    cluster.dev.process.kill("SIGSTOP");
    await page.getByText("The connection to the console is lost").waitFor();
    await ended.getByText("The connection to the cluster is lost").waitFor();
    assert.equal(await ended.locator("tr.record").count(), 50);
  });
});
