// The brokers of a cluster, the changes to them, and its users.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster, HOSTILE, confirm, inspect, shownCommand, signIn } from "./harness.js";

/** @param {import("playwright-core").Page} page @param {number} id */
const broker = (page, id) => page.getByRole("group", { name: "Brokers" }).locator("tbody tr").nth(id - 1);

/** @param {import("playwright-core").Page} page @param {number} id @param {string} name */
const press = (page, id, name) => broker(page, id).getByRole("button", { name, exact: true }).click();

test("brokers are drained, emptied, stopped under load and started", async (t) => {
  // The cluster announces the rebuild of a stopped broker's replicas after a tenth of this delay.
  const cluster = await Cluster.startWith(t, { QUIRE_CLUSTER_REBUILD_AFTER_MS: "150000" }, "--brokers", "3");
  // The exit code is 1 while a broker is down.
  const status = async () => JSON.parse(await cluster.shell("quire cluster status --json || true"));
  await cluster.quire("topic", "create", "orders", "--partitions", "3", "--replicas", "2");
  await cluster.shell("head -c 3000000 /dev/urandom | base64 --wrap 1000 | cat -n | quire produce orders");
  const page = await signIn(t, cluster.dev.console);
  await page.goto("/cluster");
  await page.getByText("all well").waitFor();
  await inspect(page, "cluster");

  await press(page, 2, "Drain");
  const drain = await shownCommand(page);
  await confirm(page);
  const { state, leads } = (await status()).brokers[1];
  assert.deepEqual([state, leads], ["draining", 0]);
  await page.locator(".cluster-verdict.warning", { hasText: "broker 2 is drained" }).waitFor();
  await page.goto("/");
  await page.getByRole("heading", { level: 1, name: /but broker 2 is drained/ }).waitFor();
  const drained = page.locator(".findings li", { hasText: "the broker is drained" });
  assert.match(await drained.locator("code").innerText(), /^quire cluster drain 2 --undo/);
  await inspect(page, "now-drained");
  await drained.getByRole("link").click();
  await page.getByRole("button", { name: "Show the plan" }).click();
  await page.locator("dialog[open]").getByText(/broker 2 is drained, so the plan takes \d+ preferred leadership/).waitFor();
  await page.keyboard.press("Escape");
  assert.match(await cluster.shell("quire cluster rebalance 2>&1"), /warning: broker 2 is drained/);
  await press(page, 2, "Undo drain");
  const undo = await shownCommand(page);
  await confirm(page);
  assert.equal((await status()).brokers[1].state, "serving");
  assert.match(await cluster.shell(`${drain} && ${undo}`), /broker 2 leads nothing any more\nbroker 2 may lead again/);

  await cluster.quire("topic", "alter", "orders", "--config", "catch.up.bytes.per.second=100000");
  await page.getByLabel("Brokers to empty").fill("3");
  await page.keyboard.press("Enter");
  const rebalance = await shownCommand(page);
  assert.equal(await page.getByRole("group", { name: "Planned moves" }).locator("tbody tr").count(),
    (await cluster.json("cluster", "rebalance", "--without", "3")).length);
  await inspect(page, "cluster-plan");
  await confirm(page);
  const job = page.url();
  await page.goto("/cluster");
  await page.getByRole("group", { name: "Moves" }).getByText("broker 3").first().waitFor();
  await inspect(page, "cluster-moves");
  await cluster.quire("topic", "alter", "orders", "--unset", "catch.up.bytes.per.second");
  await page.goto(job);
  await page.getByText("done", { exact: true }).waitFor();
  assert.equal((await status()).brokers[2].replicas, 0);
  assert.match(await cluster.shell(rebalance), /nothing to move/);

  await page.goto("/cluster");
  await press(page, 2, "Stop under load");
  assert.match(await cluster.shell(`${await shownCommand(page)} --help`), /kill -9/);
  await inspect(page, "cluster-stop");
  await confirm(page);
  await page.getByText("Nothing was lost").waitFor();
  await page.locator(".stats div", { hasText: /Read back\d/ }).waitFor();
  assert.match(await page.locator(".stats").innerText(), /Acknowledged\s+([1-9][\d,]+)\s+Read back\s+\1\s+Lost\s+0/);
  assert.match(await page.getByRole("group", { name: "Leaders" }).innerText(), /broker 2\s+broker [13] moved/);
  await inspect(page, "cluster-nothing-lost");
  assert.deepEqual((await status()).not_asked, [2]);
  assert.doesNotMatch(await cluster.quire("topic", "list"), /stop-under-load/);

  await page.goto("/cluster");
  await page.getByText("broker 2 does not answer").waitFor();
  await broker(page, 2).getByText("stopped").waitFor();
  await inspect(page, "cluster-stopped");
  for (const width of [390, 800, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    assert.equal(await page.getByRole("group", { name: "Brokers" }).evaluate((table) => table.scrollWidth - table.clientWidth), 0,
      `at ${width} pixels`);
  }
  await page.goto("/");
  await page.locator(".findings li > a", { hasText: "the replicas of broker 2" }).waitFor();
  await page.getByText("it can be written while it meets min.insync.replicas").waitFor();
  await page.goto("/cluster");
  await press(page, 1, "Stop");
  await page.getByText("would lose its quorum").waitFor();
  await page.keyboard.press("Escape");
  await press(page, 2, "Start");
  await confirm(page);
  await page.getByText("all well").waitFor();
});

test("the use of quotas follows a throttled client", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.quire("quota", "set", "--default-client-id", "--produce", "1");
  await cluster.quire("quota", "set", "--client-id", "idle", "--produce", "1");
  const page = await signIn(t, cluster.dev.console);
  await page.goto("/cluster/quotas");
  await page.getByText("There is nothing to show").waitFor();
  await cluster.shell("quire topic create limited && QUIRE_CLIENT_ID=backfill quire produce limited value");
  await page.getByRole("row", { name: /backfill.*produce throttled/ }).waitFor();
  assert.deepEqual(await page.getByRole("group", { name: "Quotas that are set" }).locator("tbody tr").allInnerTexts(),
    ["default client-id\tproduce\t1 B/s\tin use", 'client-id "idle"\tproduce\t1 B/s\tunused']);
  await inspect(page, "cluster-quotas");
});

test("administrators see users and permissions, and other users see only the brokers", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.quire("user", "create", "billing", "--may", "consume:orders", "--password", "--out", "billing.toml");
  await cluster.quire("user", "create", "former");
  await cluster.quire("user", "revoke", "former", "--yes");
  // Brokers refuse control characters in a permission.
  await cluster.quire("acl", "add", "*", "join", "--group", HOSTILE.replace(/\p{Cc}/gu, ""));
  const page = await signIn(t, cluster.dev.console);
  await page.goto("/cluster/users");
  assert.match(await page.getByRole("row", { name: "billing" }).first().innerText(), /never\s+in .*\s+yes\s+consume:orders\*/);
  assert.match(await page.getByRole("row", { name: "former" }).innerText(), /^former\s+unknown\s+revoked\s+no\b/);
  await page.getByText("<script>alert(1)</script>").waitFor();
  await inspect(page, "cluster-users");
  const commands = (await page.locator(".command code").allTextContents()).join("\n");
  // The shown check follows a denial, so it must exit with 1.
  const script = commands.replace("user revoke NAME", "$& --yes")
    .replace(/.* acl check .*/, (check) => `test "$(${check} >&2 || echo $?)" = 1`);
  await cluster.shell(`set -e\n${script}`);
  assert.match(await cluster.quire("user", "list"), /NAME .*revoked +no +consume:PREFIX\* join:PREFIX\*/);

  const limited = await signIn(t, (await cluster.console("--profile", "./billing.toml")).link);
  await limited.goto("/cluster");
  await limited.getByText("Only administrators and viewers may see the health").waitFor();
  await broker(limited, 1).getByText("controller").waitFor();
  assert.equal(await limited.getByRole("button").count(), 0);
  await inspect(limited, "cluster-limited");
  await limited.getByRole("link", { name: "Users" }).click();
  await limited.getByText("Only administrators and viewers may list users").waitFor();
});
