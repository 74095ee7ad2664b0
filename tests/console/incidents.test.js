// What the person on call sees and does: a paused or stuck group, an event, and a hanging transaction.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Cluster, confirm, inspect, plain, shownCommand, signIn } from "./harness.js";

const ANY_PORTS = ["--listen", "--admin", "--kafka", "--console"].flatMap((flag) => [flag, "127.0.0.1:0"]);

/** Stops `quire dev`, runs a line of bash, and starts it again on the folder `data`. @param {Cluster} cluster @param {string} line */
async function restart(cluster, line) {
  cluster.dev.process.kill("SIGTERM");
  await once(cluster.dev.process, "exit");
  await cluster.shell(line);
  cluster.dev = await cluster.serve("dev", ...ANY_PORTS, "--data", "data");
}

/** @param {import("playwright-core").Page} page @param {string} hasText */
const entry = (page, hasText) => page.locator(".findings li", { hasText });

test("a stuck group names its topic, and a pause is reported until it ends", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.shell("quire topic create orders --partitions 1 && seq 10 | quire produce orders");
  const consumer = cluster.background("quire", "consume", "orders", "--group", "billing", "--follow", "--session-timeout", "5m");
  await once(consumer.stdout, "data");
  const page = await signIn(t, cluster.dev.console);
  const outcome = page.locator("#outcome");

  await page.goto("/group?name=billing");
  await page.getByRole("button", { name: "Dry run" }).click();
  const refusal = await page.locator("dialog[open] .failure").innerText();
  assert.match(refusal, /or tick “While its members run”/);
  assert.doesNotMatch(refusal, /--/);
  await inspect(page, "group-reset-refused");
  await page.keyboard.press("Escape");

  consumer.kill("SIGSTOP");
  await cluster.quire("produce", "orders", "waits");
  await entry(page, "partition 0 of orders: member").waitFor();
  await page.getByRole("button", { name: "Pause" }).click();
  await confirm(page);
  assert.match(await outcome.innerText(), /^The change has not finished/);
  assert.equal(await outcome.getAttribute("class"), "notice warning");
  await inspect(page, "group-pause-unfinished");

  consumer.kill("SIGCONT");
  await page.goto("/");
  await entry(page, "the group was paused by admin").waitFor();
  await page.getByRole("heading", { level: 1, name: /billing is .*paused$/ }).waitFor();
  await inspect(page, "now-paused");

  await entry(page, "Group billing").getByRole("link").click();
  await page.getByRole("button", { name: "Resume" }).click();
  await confirm(page);
  assert.equal(await outcome.getAttribute("class"), "notice good");
  await page.goto("/");
  await page.getByRole("heading", { level: 1, name: /billing is keeping up$/ }).waitFor();
});

test("an event is listed once, and an administrator dismisses it", async (t) => {
  const cluster = await Cluster.start(t, "--data", "data");
  await cluster.shell(`set -e
    quire topic create orders --partitions 1
    quire user create viewer --out viewer.toml
    quire acl add viewer describe --cluster`);
  await restart(cluster, "touch data/running-in-an-earlier-boot");
  const page = await signIn(t, cluster.dev.console);
  const event = entry(page, "after a power loss");

  await event.getByRole("button", { name: "Dismiss" }).waitFor();
  assert.equal(await event.count(), 1);
  assert.match(await event.innerText(), /the partitions are: orders-0/);
  assert.match(await event.locator("code").innerText(), /^quire cluster dismiss 1\b/);
  assert.equal((await event.innerText()).match(/cluster dismiss/g)?.length, 1);
  await inspect(page, "now-event");

  const viewer = await signIn(t, (await cluster.console("--profile", "./viewer.toml", "--broker", cluster.dev.address)).link);
  for (const path of ["/", "/cluster"]) {
    await viewer.goto(path);
    assert.doesNotMatch(await entry(viewer, "cluster dismiss 1").innerText(), /orders/);
    assert.equal(await viewer.getByRole("button", { name: "Dismiss" }).count(), 0);
  }

  await page.goto("/cluster");
  await event.getByRole("button", { name: "Dismiss" }).waitFor();
  await inspect(page, "cluster-event");
  await event.getByRole("button", { name: "Dismiss" }).click();
  const command = await shownCommand(page);
  await inspect(page, "cluster-dismiss");
  await confirm(page);
  await page.getByText("all well").waitFor();
  await cluster.shell(`quire cluster status && ${command}`);
});

test("a hanging transaction leads to the button that aborts it", async (t) => {
  const cluster = await Cluster.start(t, "--data", "data");
  await cluster.shell(`quire topic create pay --partitions 1
    echo first | kcat -b ${cluster.dev.kafka} -P -t pay -X transactional.id=first`);
  const [{ id }] = await cluster.json("topic", "describe", "__transaction_state");
  const state = `data/topics/${id.replaceAll("-", "")}`;
  await restart(cluster, `cp -a ${state} backup`);

  const kcat = cluster.background("kcat", "-b", cluster.dev.kafka, "-P", "-t", "pay", "-X", "transactional.id=lost");
  // kcat reads whole blocks, and commits at the end of its input.
  kcat.stdin.write(`a\nb\n${" ".repeat(8192)}`);
  while (!(await cluster.shell("quire transaction list --topic pay --json || true")).includes("lost"));
  kcat.kill("SIGKILL");
  await restart(cluster, `rm -r ${state} && mv backup ${state}`);

  const page = await signIn(t, cluster.dev.console);
  const hanging = entry(page, "hangs in pay-0");
  await hanging.waitFor({ timeout: 120_000 });
  assert.match(await hanging.locator("code").innerText(), /^quire transaction abort --topic pay --partition 0 --producer-id \d+/);
  await inspect(page, "now-hanging");
  await page.goto("/cluster");
  assert.equal(plain(await hanging.getByRole("link").getAttribute("href")), "/transactions");
  await page.goto("/");
  await hanging.getByRole("link").click();
  await page.getByRole("button", { name: "Abort here" }).click();
  await confirm(page);
  await page.getByText("No blocked partition was found.").waitFor();
});
