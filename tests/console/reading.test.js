// How records are read: decoding, fields, downloads and transactions. The console's user may only read the topics "shop*".
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { test } from "node:test";

import { Cluster, HOSTILE, inspect, signIn } from "./harness.js";

const ORDER = { type: "record", name: "shop.Order", fields: [{ name: "name", type: "string" }, { name: "id", type: "long" }] };
/** A float cannot tell this number from the next. */
const BIG = 2n ** 53n;
const TIME = "2013-06-13T08:00:00Z";

/** Encodes a number that is not negative as Avro does. @param {bigint} number */
function long(number) {
  const bytes = [];
  for (number *= 2n; number > 127n; number >>= 7n) bytes.push(Number(number & 127n) | 128);
  return [...bytes, Number(number)];
}
const base64 = (/** @type {number[]} */ bytes) => Buffer.from(bytes).toString("base64");
/** @param {string} name @param {bigint} id */
const order = (name, id, schema = 1) =>
  base64([0, 0, 0, 0, schema, ...long(BigInt(Buffer.byteLength(name))), ...Buffer.from(name), ...long(id)]);

test("a user who may only read", async (t) => {
  const registry = createServer((request, response) => {
    if (request.url?.startsWith("/schemas/ids/1")) response.end(JSON.stringify({ schema: JSON.stringify(ORDER) }));
    else response.writeHead(503).end();
  }).listen(0, "127.0.0.1");
  t.after(() => registry.close().closeAllConnections());
  await once(registry, "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (registry.address());
  const cluster = await Cluster.start(t);
  await cluster.quire("user", "create", "reader", "--may", "consume:shop", "--out", "reader.toml");
  const page = await signIn(t, (await cluster.console("--profile", "./reader.toml", "--schema-registry", `http://127.0.0.1:${port}`)).link);

  /** @param {string} topic @param {object[]} records */
  const fill = (topic, records) => cluster.shell(
    `quire topic create ${topic} --partitions 1 --config retention.ms=-1 --config key.index.enable=true &&
     quire produce ${topic} -i ndjson`,
    records.map((it) => JSON.stringify(it)).join("\n"));
  /** @param {string | RegExp} text */
  const shows = (text) => page.locator("main", { hasText: text }).waitFor();
  /** Returns one column of the rows, oldest first. @param {number} number */
  const column = async (number) => {
    await page.locator("body[data-stream=ended]").waitFor();
    return (await page.locator(`tr.record td:nth-child(${number})`).allTextContents()).reverse();
  };
  const marks = async () => (await column(1)).map((text) => text.replace(/^[\d :.-]+/, ""));
  const printedOffsets = async () => cluster.shell(`${await page.locator("main .command code").textContent()} --format '%o '`);
  /** @param {string} name */
  const follow = (name) =>
    Promise.all([page.waitForEvent("load"), page.locator("main").locator("a, button").getByText(name, { exact: true }).click()]);
  /** @param {string} name */
  const download = async (name) => (await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name }).click()]))[0];
  /** @param {string} name */
  const downloaded = async (name) => readFile(await (await download(name)).path(), "utf8");

  await fill("shop", [
    { key_base64: order("k", 7n), value_base64: order("ann", BIG) },
    { key: "b", value_base64: order(HOSTILE, BIG + 1n) },
    { key: "c", value_base64: base64([0, 0, 0, 0, 1, 20, 255]), headers: [{ key: "h", value: null }, { key: "h", value: "" }] },
    { key: "", value: null },
    { key: "007", value: '=1+1,"é"\n' },
  ].map((it) => ({ ...it, timestamp: TIME })));

  await t.test("finds a decoded record by a field, by its text and by its key", async () => {
    await page.goto("/topics/shop");
    const values = await column(5);
    assert.deepEqual([values[0], values[3]], [`Avro #1 {"name":"ann","id":${BIG}}`, "null (tombstone)"]);
    assert.match(values[2], /^not decoded .*\\xff.*does not fit schema 1/);
    await inspect(page, "records-decoded");
    await page.getByLabel("JSON field").fill(`id=${BIG + 1n}`);
    await follow("Search");
    assert.deepEqual([await column(3), await printedOffsets()], [["1"], "1 "]);
    await shows(/may have missed records.*not decoded: 1\./);
    await page.locator("tr.record a").click();
    await shows(/Avro.*schema 1.*shop\.Order.*"id": 9007199254740993/s);
    for (const query of [`text=${BIG}`, 'key={"name":"k","id":7}']) {
      await page.goto(`/topics/shop?${query}`);
      assert.deepEqual(await column(3), ["0"], query);
    }
    await page.goto("/replay?topic=shop");
    assert.deepEqual(await column(5), values);
  });

  await t.test("downloads exact NDJSON, and CSV without formulas", async () => {
    await page.goto("/topics/shop");
    const ndjson = await downloaded("NDJSON");
    assert.equal(ndjson, await cluster.shell(`${await page.locator(".command code").textContent()} --json`));
    const copy = await cluster.shell(
      "quire topic create copy --partitions 1 --config retention.ms=-1 >&2 && quire produce copy -i ndjson >&2 && " +
        "quire consume copy --json",
      ndjson);
    assert.equal(copy.replaceAll('"topic":"copy"', '"topic":"shop"'), await cluster.quire("consume", "shop", "--json"));
    const csv = (await downloaded("CSV")).split("\r\n");
    assert.deepEqual([csv[1], ...csv.slice(4)], [
      `0,0,${TIME},"{""name"":""k"",""id"":7}","{""name"":""ann"",""id"":${BIG}}",,Avro,Avro,1,1,,,`,
      `0,3,${TIME},"",,,text,null,,,,,`,
      `0,4,${TIME},"'007","'=1+1,""é""\n",,text,text,,,,,`,
      "",
    ]);
  });

  await t.test("gets a failed download if the registry fails during a search", async () => {
    await fill("shop-long", [{ value: { id: 1, text: "x".repeat(600_000) } }, { value_base64: order("late", 1n, 2) }]);
    await page.goto("/topics/shop-long?field=id");
    assert.ok(await (await download("NDJSON")).failure());
    await page.goto("/topics/shop-long/download/csv?field=name");
    await shows(/nothing was downloaded.*503/);
  });

  await t.test("sees where an open transaction ends each view, and what it hides", async () => {
    await fill("shop-pay", [{ value: "first" }]);
    const written = once(cluster.background("quire", "consume", "shop-pay", "--from", "1", "--uncommitted", "--follow").stdout, "data");
    // kcat reads its input in blocks, and skips empty lines.
    cluster.background("kcat", "-P", "-b", cluster.dev.kafka, "-t", "shop-pay", "-X", "transactional.id=bank",
      "-X", "transaction.timeout.ms=600000").stdin.write(`open${"\n".repeat(8192)}`);
    await written;
    await cluster.quire("produce", "shop-pay", "later");
    const place = "holds back the records of partition 0 from offset 1 on.";
    await page.goto("/topics/shop-pay?until=1");
    await shows("The search is complete.");
    await page.goto("/topics/shop-pay?tail=true");
    await shows(`Waiting for new records.An open transaction ${place}`);
    for (const [address, end] of [["/replay?topic=shop-pay&from=30m&speed=flat-out", "ProgressHeld back"],
      ["/topics/shop-pay?until=end", "The search stopped at an open transaction."]]) {
      await page.goto(address);
      await shows(new RegExp(`${end}.*${place}`));
      assert.deepEqual(await column(5), ["first"]);
      await follow("Show uncommitted records");
      assert.deepEqual([await marks(), await printedOffsets()], [["", "held back", "held back"], "0 1 2 "]);
    }
    await page.goto("/topics/shop-pay");
    assert.equal((await download("CSV")).suggestedFilename(), "shop-pay-until-open-transaction.csv");

    await cluster.shell("quire transaction abort bank && quire consume shop-pay --follow --count 2");
    await page.goto("/topics/shop-pay?uncommitted=true");
    assert.deepEqual(await marks(), ["", "aborted", ""]);
    await shows("Some offsets have no row");
    assert.match(await downloaded("CSV"), /"open".*,aborted\r\n.*"later".*,\r\n$/);
    await page.goto("/topics/shop-pay/records/0/1");
    await shows(/transaction was aborted.*open/);
  });

  await t.test("gets a hint without a registry, and can choose a number", async () => {
    await fill("shop-counts", [{ value_base64: order("ann", 1n) }, { value_base64: base64([128, 0, 0, 0, 0, 0, 0, 1]) }]);
    await page.goto((await cluster.console("--profile", "./reader.toml")).link.replace("/?", "/topics/shop-counts?"));
    await shows(/--schema-registry.*schema #1\?/);
    await page.getByLabel("Values as").selectOption("int64");
    await page.getByLabel("JSON field").fill(".<0");
    await follow("Search");
    assert.deepEqual([await column(5), await printedOffsets()], [["int64 -9223372036854775807"], "1 "]);
    await page.locator("tr.record a").click();
    await page.getByRole("region", { name: "Value" }).getByText("-9223372036854775807").waitFor();
  });
});
