// A mirror on the first page and on its topic's pages, before and after its promotion.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster, inspect, signIn } from "./harness.js";

test("a mirror shows its state, and has no forms that write until it is promoted", async (t) => {
  const source = await Cluster.start(t);
  await source.shell(`set -e
    quire topic create orders --partitions 1
    quire produce orders paid
    quire group reset billing --topic orders --to beginning`);
  const cluster =
    await Cluster.startWith(t, { QUIRE_MIRROR_SOURCES_OLD_BOOTSTRAP: source.dev.kafka, QUIRE_MIRROR_SOURCES_OLD_TLS: "false" });
  await cluster.shell("quire mirror start old orders && quire mirror status --wait");
  const page = await signIn(t, (await cluster.console()).link);
  const writes = page.locator(".tabs a, main h2").filter({ hasText: /^(Produce|Trim)$/ });

  await page.getByRole("group", { name: "Topics from old" }).getByText("caught up").waitFor();
  await inspect(page, "mirror");
  await page.goto("/topics/orders/partitions");
  await page.getByText("Mirror of old: caught up").waitFor();
  await page.goto("/groups");
  await page.getByRole("link", { name: "billing" }).click();
  await page.getByText("its topics are mirrors").waitFor();
  await page.goto("/topics/orders/settings");
  assert.deepEqual(await writes.allInnerTexts(), []);
  await cluster.quire("mirror", "promote", "orders", "--force", "--yes");
  await page.reload();
  assert.deepEqual(await writes.allInnerTexts(), ["Produce", "Trim"]);
});
