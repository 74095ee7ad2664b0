// Transactions and the audit log, for an administrator and for a user who may only read one topic.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster, confirm, inspect, shownCommand, signIn } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

const ID = "-<img src=x onerror=alert(1)>&id=\u202eabc";
const SHOWN_ID = ID.replace("\u202e", "\\u{202e}");

/** Waits for a table, and returns the texts of each row's cells. @param {Page} page @param {string} name */
async function rows(page, name) {
  const table = page.getByRole("group", { name });
  await table.waitFor();
  return table.locator("tbody tr").evaluateAll((all) => all.map((row) => [...row.children].map((cell) => cell.textContent?.trim())));
}

test("transactions and the audit log", async (t) => {
  const cluster = await Cluster.startWith(t, { QUIRE_AUDIT_ENABLED: "true" });
  await cluster.shell(`set -e
    quire topic create pay
    quire produce pay first
    quire group reset billing --topic pay --to end
    quire user create reader --may consume:pay --out reader.toml
    quire quota set --user reader --consume 1MiB`);
  const kcat = cluster.background("kcat", "-b", cluster.dev.kafka, "-P", "-t", "pay", "-X", `transactional.id=${ID}`,
    "-X", "transaction.timeout.ms=600000");
  // kcat reads whole blocks, and commits at the end of its input.
  kcat.stdin.write(`a\nb\n${" ".repeat(8192)}`);
  const page = await signIn(t, (await cluster.console("--profile", "./reader.toml")).link);

  await t.test("a reader sees what blocks their topic, and is offered no change", async () => {
    await page.getByText("These figures cover only the topics and groups that you may see.").waitFor();
    await page.goto("/topics/pay/settings");
    assert.deepEqual(await page.locator(".tabs a, main button, .settings a").allInnerTexts(), ["Records", "Partitions", "Settings"]);
    await page.goto("/cluster/quotas");
    assert.deepEqual((await rows(page, "Your quotas")).slice(0, 2),
      [["produce", "no limit", ""], ["consume", "1.0 MiB/s", 'user "reader"']]);
    await page.goto("/audit");
    await page.getByText("quire acl add reader consume --topic __quire_audit").waitFor();
    await page.goto("/transactions?topic=pay");
    const [[topic, , , state, , first, , , action]] = await rows(page, "Blocked partitions");
    assert.deepEqual([topic, state, first, action], ["pay", "open or hanging", "1", ""]);
    await page.getByText("None that you may see.").waitFor();
  });

  const admin = await signIn(t, cluster.dev.console);

  await t.test("an administrator sees its owner and the waiting group, and aborts it", async () => {
    await admin.goto("/transactions");
    await admin.getByRole("row", { name: / 1 2 billing$/ }).waitFor();
    assert.deepEqual((await rows(admin, "Blocked partitions"))[0].slice(0, 4), ["pay", "0", SHOWN_ID, "open"]);
    assert.deepEqual((await rows(admin, "Open transactions"))[0].slice(0, 2), [SHOWN_ID, "ongoing"]);
    await inspect(admin, "transactions");
    await admin.getByRole("link", { name: SHOWN_ID }).first().click();
    await admin.getByText("topic pay, partition 0").waitFor();
    await admin.getByRole("button", { name: "Abort" }).click();
    assert.match(await shownCommand(admin), /transaction abort --started-at \d+ --yes --profile dev -- \S*-<img/);
    await confirm(admin);
    assert.match(await cluster.quire("transaction", "describe", "--", ID), /(prepare|complete)-abort/);
  });

  await t.test("the audit log has the abort, and of the reader only the attempt to list quotas", async () => {
    const logged = async () => (await cluster.json("audit", "--action", "transaction")).length;
    for (let attempts = 0; (await logged()) === 0; attempts++) assert.ok(attempts < 1000, "the abort is never recorded");
    const refusals = await cluster.json("audit", "--user", "reader", "--result", "refused");
    assert.deepEqual(refusals.map((it) => it.action), ["cluster.describe-configs"]);
    await admin.goto("/audit");
    await admin.getByLabel("Action").fill("topic.create, transaction");
    await admin.getByLabel("User").fill("admin");
    await admin.keyboard.press("Enter");
    await admin.getByText("2 records, newest first. The search is complete.").waitFor();
    assert.deepEqual((await rows(admin, "Audit log")).map((row) => row.slice(1, 4).join(" ")),
      ["admin transaction.abort ok", "admin topic.create ok"]);
    assert.match(await cluster.shell(await admin.locator(".command code").innerText()), /^.*\n.*topic.create.*\n.*transaction.abort.*\n$/);
    await inspect(admin, "audit");
  });

  await t.test("the search ignores pasted spaces, and refuses an unknown action", async () => {
    await admin.goto("/audit?user=admin+&resource=+pay&action=topic.create%09&from=+");
    await admin.getByText("1 record, newest first.").waitFor();
    assert.equal((await cluster.json("audit", "--user", "admin ", "--resource", " pay", "--action", "topic.create ")).length, 1);

    await admin.goto("/audit?resource=pa&until=2099-01-01");
    assert.match(await admin.locator("main").innerText(), /a date means its midnight[^]*only by its whole name/);
    assert.match(await cluster.shell("quire audit --resource pa --until 2099-01-01 2>&1"), /its midnight[^]*its whole name/);

    assert.equal((await admin.goto("/audit?action=topic.delte"))?.status(), 400);
    await admin.getByText('did you mean "topic.delete"?').waitFor();
    assert.doesNotMatch(await admin.locator("main").innerText(), /complete/);
    await inspect(admin, "audit-unknown-action");
    await assert.rejects(cluster.quire("audit", "--action", "removal"), /"removal" is not an action/);
  });
});
