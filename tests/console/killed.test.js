// Open pages while the processes of brokers are killed. `quire dev` can only stop a broker inside its own process.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Cluster, confirm, freeAddresses, inspect, signIn } from "./harness.js";

/** Starts three brokers, and returns the functions that kill one and start it again. @param {Cluster} cluster */
async function startBrokers(cluster) {
  // A broker must keep its addresses across a restart.
  const addresses = await freeAddresses(9);
  /** @type {import("node:child_process").ChildProcess[]} */
  const processes = [];
  /** @param {number} id @param {string[]} flags */
  const start = async (id, ...flags) => {
    const [listen, peer, admin] = addresses.slice(3 * (id - 1));
    const broker = cluster.background("quire", "broker", "--data", `${id}`, "--listen", listen, "--peer-listen", peer, "--admin", admin,
      ...flags);
    processes[id] = broker;
    let log = "";
    broker.stdout.resume();
    broker.stderr.on("data", (data) => (log += data));
    while (!(await fetch(`http://${admin}/readyz`).then((response) => response.ok, () => false))) {
      assert.equal(broker.exitCode, null, log);
      await new Promise((done) => setTimeout(done, 100));
    }
  };
  const kill = (/** @type {number} */ id) => processes[id].kill("SIGKILL") && once(processes[id], "exit");

  await start(1, "--init");
  await cluster.quire("cluster", "profile", "--data", "1");
  for (const id of [2, 3]) await start(id, "--join", addresses[0], "--token", (await cluster.quire("cluster", "token")).trim());
  await cluster.shell("until quire cluster status --json | grep -q '\"voters\":\\[1,2,3\\]'; do sleep 0.1; done");
  return { start, kill };
}

test("open pages follow a broker that is killed", { timeout: 180_000 }, async (t) => {
  const cluster = await Cluster.withoutBrokers(t);
  const { start, kill } = await startBrokers(cluster);
  // The console's profile names only broker 1, so the console must find the other brokers by itself.
  const now = await signIn(t, (await cluster.console()).link);
  await cluster.shell("quire cluster profile && quire topic create orders --partitions 3 --replicas 3");
  const produce = (/** @type {string} */ when) =>
    cluster.shell(`set -e; for partition in 0 1 2; do quire produce orders "${when} the kill $partition" --partition $partition; done`);
  const heading = (/** @type {RegExp} */ name) => now.getByRole("heading", { level: 1, name }).waitFor();
  const [page] = await Promise.all([now.waitForEvent("popup"), now.evaluate(() => void window.open(location.href))]);
  const goto = async (/** @type {string} */ path) => page.goto(new URL(path, now.url()).href);

  await heading(/All 3 brokers are well/);
  await goto("topics/orders?tail=true");
  await page.getByText("Live", { exact: true }).waitFor();
  await produce("before");
  await page.getByText("before the kill").nth(2).waitFor();
  await kill(1);

  await t.test("Now names the broker without a reload", async () => {
    await now.locator(".findings li", { hasText: "broker 1 does not answer" }).waitFor();
    assert.doesNotMatch(await now.getByRole("heading", { level: 1 }).innerText(), /well/);
    await inspect(now, "now-killed");
  });

  await t.test("a tail continues at the new leader, and shows each record once", async () => {
    await produce("after");
    await page.getByText("after the kill").nth(2).waitFor();
    const expected = ["after", "before"].flatMap((when) => [0, 1, 2].map((partition) => `${when} the kill ${partition}`));
    assert.deepEqual((await page.locator("tbody").innerText()).match(/\w+ the kill \d/g)?.sort(), expected);
  });

  await t.test("pages load and changes work without the broker", async () => {
    await goto("topics/orders/produce");
    await page.locator("[name=value]").fill("from the form");
    await page.getByRole("button", { name: "Preview" }).click();
    await confirm(page);
    await page.getByText("Produced offset 2").waitFor();
    for (const path of ["topics", "topics/orders/partitions", "topics/orders/settings", "groups", "cluster/users", "cluster"])
      assert.equal((await goto(path))?.status(), 200, path);
    await page.locator(".cluster-verdict.bad", { hasText: "broker 1 does not answer" }).waitFor();
  });

  await t.test("no page shows old health once all brokers are killed", async () => {
    await Promise.all([2, 3].map(kill));
    await page.locator("[data-region=brokers] .failure").waitFor();
    assert.equal(await page.getByRole("group", { name: "Brokers" }).count(), 0);
    await now.locator(".failure").first().waitFor();
    assert.doesNotMatch(await now.getByRole("heading", { level: 1 }).innerText(), /well|answer/);
    await inspect(now, "now-all-killed");
  });

  await t.test("the pages recover when the brokers return", async () => {
    await Promise.all([1, 2, 3].map((id) => start(id)));
    await heading(/All 3 brokers are well/);
    await page.getByText("all well").waitFor();
  });
});
