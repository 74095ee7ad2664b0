// The page of a group: its lag, findings, members and partitions, and resetting and deleting it.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Cluster, HOSTILE, confirm, inspect, plain, shownCommand, signIn } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

/** The name of a native group has no control characters. */
const GROUP = `../a/..?b=1&c#${HOSTILE.replace("\u001b", "")}`;

/** @param {string} name */
const address = (name) => `/group?${new URLSearchParams({ name })}`;

/** Returns the texts of each row's cells. @param {Page} page @param {string} name */
const rows = (page, name) =>
  page.getByRole("group", { name }).locator("tbody tr")
    .evaluateAll((all) => all.map((row) => [...row.children].map((cell) => cell.textContent?.trim())));

/** Fills in the form of a reset, and opens its dry run. @param {Page} page @param {string} to @param {Record<string, string>} fields */
async function dryRun(page, to, fields = {}) {
  await page.keyboard.press("Escape");
  await page.getByLabel("Move to").selectOption(to);
  for (const [name, value] of Object.entries({ topic: "", partitions: "", ...fields }))
    await page.locator(`input[name=${name}]`).fill(value);
  await page.getByRole("button", { name: "Dry run" }).click();
  await page.locator("dialog[open]").waitFor();
}

test("the page of a group", async (t) => {
  const cluster = await Cluster.start(t);
  /** @param {number} partition @param {number} count */
  const produce = (partition, count) => cluster.shell(`seq ${count} | quire produce orders --partition ${partition}`);
  await cluster.quire("topic", "create", "orders", "--partitions", "3");
  await Promise.all([0, 1, 2].map((partition) => produce(partition, 1200)));
  const page = await signIn(t, (await cluster.console()).link);
  const dialog = page.locator("dialog[open]");
  const committed = async () => (await cluster.json("group", "describe", GROUP))[0].partitions.map((/** @type {any} */ it) => it.committed);

  await t.test("shows the lag, the findings of the command line, and the next record", async () => {
    await cluster.quire("group", "reset", GROUP, "--topic", "orders", "--to", "200");
    await page.goto("/groups");
    await page.getByText("3,000").first().waitFor();
    const opened = Date.now();
    await page.locator("main a[href*='/group?']").first().click();
    await page.locator(".stats").getByText("3,000 records").waitFor();
    const [{ findings: [finding] }] = await cluster.json("group", "explain", GROUP);
    const [severity, problem, remedy] = await page.locator(".findings li > *").allTextContents();
    assert.deepEqual([severity, problem.split(": ")[1], remedy],
      ["idle", finding.what.split(": ")[1], finding.todo.replace("\u202e", "\\u{202e}")]);

    await produce(2, 50);
    await page.locator(".stats").getByText("3,050 records").waitFor();
    const chart = JSON.parse((await page.locator("[data-region=lag-records]").textContent()) ?? "");
    assert.ok(chart.times[chart.series[0].values.indexOf(3000)] < opened, "the chart starts with the samples of the list");
    await inspect(page, "group");
    await page.getByText("Sort by lag").click();
    await page.getByText("Sort by partition").waitFor();
    await page.getByRole("group", { name: "Partitions" }).waitFor();
    assert.deepEqual((await rows(page, "Partitions"))[0].slice(0, 6), ["orders", "2", "none", "200", "1,250", "1,050"]);
    assert.equal(plain(await page.getByRole("link", { name: "200" }).first().getAttribute("href")), "/topics/orders/records/2/200");
  });

  await t.test("every form that deletes records names the group that has not read them", async () => {
    const warning = (/** @type {string} */ text) => dialog.locator(".notice.warning", { hasText: text }).waitFor();
    await page.getByRole("button", { name: "Delete group" }).click();
    await warning("could then skip 3,050 unread records of orders");
    await inspect(page, "group-delete");

    await page.goto("/topics/orders/settings");
    await page.getByLabel("Before").fill("300");
    await page.getByRole("button", { name: "Preview the trim" }).click();
    await warning("would lose 300 unread records of orders");
    await inspect(page, "trim-unread");
    await page.keyboard.press("Escape");
    await page.getByRole("button", { name: "Delete the topic" }).click();
    await warning("would lose 3,050 unread records of orders");
    await inspect(page, "delete-unread");
    await page.goto(address(GROUP));
  });

  await t.test("a reset commits the offsets of its dry run, although the log has grown", async () => {
    await dryRun(page, "end", { topic: "orders", partitions: "1-2" });
    assert.deepEqual(await rows(page, "Dry run"),
      [["orders", "1", "200", "1,200", "skips 1,000"], ["orders", "2", "200", "1,250", "skips 1,050"]]);
    await dialog.getByText("The command can also skip").waitFor();
    await dialog.getByText("would skip 2,050 unread records of orders").waitFor();
    await inspect(page, "group-reset");
    const command = await shownCommand(page);
    await produce(1, 5);
    await confirm(page);
    assert.deepEqual(await committed(), [200, 1200, 1250]);
    await cluster.shell(command.replace("group reset", "group reset --yes"));
    assert.deepEqual(await committed(), [200, 1205, 1250]);
  });

  await t.test("a reset is refused if the offsets have changed since its dry run", async () => {
    await dryRun(page, "shift", { shift: "-300" });
    await dialog.getByText("reads 800 records again").waitFor();
    await cluster.shell(await shownCommand(page));
    await dialog.getByRole("button", { name: "Reset offsets" }).click();
    await dialog.getByText("offsets have changed since the dry run").waitFor();
    assert.deepEqual(await committed(), [0, 905, 950]);
  });

  await t.test("the shown command has the plan of each dry run", async () => {
    for (const [to, value, expected] of
      /** @type {const} */ ([["beginning", "", 0], ["time", "2099-01-01 08:00", 1205], ["age", "1h", 0], ["offset", "1,100", 1100]])) {
      await dryRun(page, to, { partitions: "1", ...(value && { [to]: value }) });
      const planned = JSON.parse(await cluster.shell(`${await shownCommand(page)} --dry-run --json`));
      assert.equal(await dialog.getByText("The command can also skip").count(), to === "time" ? 1 : 0, to);
      assert.deepEqual([planned.to, (await rows(page, "Dry run"))[0][3]], [expected, expected.toLocaleString("en-US")], to);
    }
  });

  await t.test("a native static member prevents a reset that was already shown", async () => {
    await dryRun(page, "beginning");
    const consumer = cluster.background("quire", "consume", "orders", "--group", GROUP,
      "--instance-id", "<b>worker</b>", "--session-timeout", "6s");
    await once(consumer.stdout, "data");
    consumer.stdout.resume();
    await dialog.getByRole("button", { name: "Reset offsets" }).click();
    await dialog.getByText("stop its consumers first, then reset it").waitFor();
    await page.keyboard.press("Escape");
    await page.getByRole("group", { name: "Members" }).getByText("orders 0–2").waitFor();
    assert.equal((await rows(page, "Members"))[0][0], "<b>worker</b> static");
  });

  await t.test("shows a member of Kafka's classic protocol, and deletes its group after it left", async () => {
    const name = `..${HOSTILE}`;
    const settings = [`client.id=${HOSTILE}`, "auto.offset.reset=earliest", "auto.commit.interval.ms=100"].flatMap((it) => ["-X", it]);
    const kcat = cluster.background("kcat", "-b", cluster.dev.kafka, ...settings, "-u", "-G", name, "orders");
    await once(kcat.stdout, "data");
    kcat.stdout.resume();
    await page.goto(address(name));
    await page.getByText("protocol classic").waitFor();
    await page.getByText("caught up").waitFor();
    const [[, client, , status, assignment]] = await rows(page, "Members");
    assert.match(`${client} ${status} ${assignment}`, /<script>alert.* alive orders 0–2$/);
    await inspect(page, "group-classic");
    await page.getByRole("button", { name: "Delete group" }).click();
    await dialog.getByText("stop its consumers first, then delete it").waitFor();

    kcat.kill("SIGINT");
    await once(kcat, "exit");
    await page.keyboard.press("Escape");
    await page.getByRole("button", { name: "Delete group" }).click();
    await dialog.getByText("3 partitions of 1 topic").waitFor();
    await confirm(page);
    assert.deepEqual((await cluster.json("group", "list")).map((it) => it.name), [GROUP]);
  });

  await t.test("pages many partitions, and says that the shown command has deleted the group", async () => {
    // The page samples a group with more than eight topics in another way.
    const topics = [..."abcdefgh"];
    await Promise.all(topics.map((topic) => cluster.quire("topic", "create", topic, "--partitions", "13")));
    await cluster.quire("group", "reset", ...[...topics, "orders"].map((topic) => `--topic=${topic}`), "--to", "beginning", "--", "-/..");
    await page.goto(address("-/.."));
    await page.getByRole("link", { name: "Next" }).click();
    await page.getByText("101–107 of 107").waitFor();
    assert.deepEqual((await rows(page, "Partitions"))[6].slice(0, 6), ["orders", "2", "none", "0", "1,250", "1,250"]);
    await page.getByRole("button", { name: "Delete group" }).click();
    await cluster.shell((await shownCommand(page)).replace("group delete", "group delete --yes"));
    await page.locator("main").getByText('no group "-/.."').waitFor();
    await page.getByRole("group", { name: "Partitions" }).waitFor({ state: "detached" });
    await page.locator("#group-topics option").first().waitFor({ state: "detached" });
    assert.equal(await page.locator(".stats").count(), 0);
  });
});

test("a running group is paused, moved and resumed", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.quire("topic", "create", "orders", "--partitions", "1");
  await cluster.shell("seq 10 | quire produce orders");
  const consumer = cluster.background("quire", "consume", "orders", "--group", "billing", "--follow");
  await once(consumer.stdout, "data");
  consumer.stdout.resume();
  const page = await signIn(t, (await cluster.console()).link);
  const committed = async () => (await cluster.json("group", "describe", "billing"))[0].partitions[0].committed;
  await page.goto(address("billing"));

  await page.getByRole("button", { name: "Pause" }).click();
  await confirm(page);
  await page.locator(".group-facts").getByText("by admin since").waitFor();
  await inspect(page, "group-paused");
  for (const [to, fields, expected] of /** @type {const} */ ([["offset", { offset: "4" }, 4], ["undo", {}, 10]])) {
    await dryRun(page, to, fields);
    assert.match(await shownCommand(page), /--live --profile dev$/);
    await confirm(page);
    assert.equal(await committed(), expected);
  }

  const undo = page.getByRole("status").getByRole("button", { name: "Undo" });
  await inspect(page, "group-undo");
  await undo.click();
  assert.match(await shownCommand(page), /--undo --live --profile dev$/);
  await confirm(page);
  assert.equal(await committed(), 4);

  // The button of a reset that has moved nothing must not take back the one before it.
  await dryRun(page, "offset", { offset: "4" });
  await confirm(page);
  await undo.click();
  await page.locator("dialog[open]").getByText("the reset has moved no offset").waitFor();
  await page.keyboard.press("Escape");

  await page.getByRole("button", { name: "Resume" }).click();
  await confirm(page);
  assert.equal((await cluster.json("group", "describe", "billing"))[0].paused, null);
  await page.getByRole("button", { name: "Undo last reset" }).click();
  assert.match(await shownCommand(page), /--undo --live --profile dev$/);
});

test("a change reaches the group whose name ends with a space", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.shell("quire topic create orders && for group in a 'a '; do quire group reset \"$group\" --topic orders --to end; done");
  const page = await signIn(t, cluster.dev.console);
  await page.goto(address("a "));
  await page.getByRole("button", { name: "Delete group" }).click();
  await confirm(page);
  assert.deepEqual((await cluster.json("group", "list")).map((it) => it.name), ["a"]);
});

test("Explain shows the record at which a member has stopped", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.shell(`quire topic create orders --partitions 1 && printf 'good\\npoison\\n' | quire produce orders &&
    quire group reset billing --topic orders --to 1`);
  cluster.background("kcat", "-b", cluster.dev.kafka, "-X", "enable.auto.commit=false", "-X", "enable.auto.offset.store=false",
    "-G", "billing", "orders");
  const page = await signIn(t, cluster.dev.console);
  await page.goto(address("billing"));
  const finding = page.locator(".findings li", { hasText: /first uncommitted record has offset 1,.* value "poison"/ });
  assert.match(await finding.locator("code").innerText(), /^quire group reset billing .*--to 2 --forward-only/);
  await inspect(page, "group-stuck-record");
});
