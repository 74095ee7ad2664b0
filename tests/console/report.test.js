// The report of `quire bench`, which has the console's style and charts.
import assert from "node:assert/strict";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";

import { Cluster, HOSTILE, inspect, open } from "./harness.js";

const FIXTURE = new URL("../../tools/tests/fixtures/bench/produce-always.json", import.meta.url);

test("a report draws every chart from its one file, whatever its text and numbers", async (context) => {
  const home = await mkdtemp(join(tmpdir(), "quire-report-"));
  context.after(() => rm(home, { recursive: true }));
  const plain = JSON.parse(await readFile(FIXTURE, "utf8"));
  const odd = structuredClone(plain);
  odd.title = odd.version = odd.machine.cpu = odd.settings.sync = HOSTILE;
  Object.assign(odd.runs[0].latencies[0], { min_us: -1, max_us: 1e300 });
  Object.assign(odd.runs[0].timeline[0], { at: 1e300, acknowledgement_p99_us: 0 });

  for (const [name, reports] of Object.entries({ report: [plain], comparison: [plain, odd] })) {
    await writeFile(join(home, "reports.json"), JSON.stringify(reports));
    await new Cluster(home).quire("bench", "compare", "reports.json", "--report", "page.html");
    const page = await open(context, pathToFileURL(join(home, "page.html")).href);
    await inspect(page, `bench-${name}`);
    assert.equal(await page.locator(".chart canvas").count(), 7);
    const percentiles = page.locator("figure", { hasText: "Percentiles" });
    await percentiles.locator(".u-over").hover();
    await percentiles.locator(".strong .u-value").first().filter({ hasText: /\d [µm]s/ }).waitFor();
  }
});
