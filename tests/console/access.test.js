// Signing in, the checks of each request, and lost connections.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { test } from "node:test";

import { Cluster, inspect, plain, signIn, startBrowser } from "./harness.js";

test("a link signs in one browser, and a shared address survives the next sign-in", async (t) => {
  const cluster = await Cluster.start(t);
  const { link, process: server } = await cluster.console();
  const printed = once(server.stderr, "data");
  const first = await signIn(t, link);
  assert.equal(plain(first.url()), new URL("/", link).href);
  const [cookie] = await first.context().cookies();
  assert.deepEqual([cookie.httpOnly, cookie.sameSite], [true, "Strict"]);

  const second = await (await startBrowser(t)).newPage();
  assert.equal((await second.goto(link))?.status(), 401);
  await second.getByText("This link has been used").waitFor();
  await inspect(second, "sign-in");
  const statusOf = async (/** @type {string} */ path) => (await fetch(new URL(path, link))).status;
  assert.deepEqual([await statusOf("/assets/console.css"), await statusOf("/assets/x")], [200, 401]);

  const shared = new URL("/group?name=a%26b", link).href;
  await second.goto(shared);
  await second.getByLabel("Link").fill(String(await printed).match(/http:\S+/)?.[0] ?? "");
  await second.keyboard.press("Enter");
  await second.locator("header.top").waitFor();
  assert.equal(plain(second.url()), shared);

  // A bookmark and another browser's address both lead to this browser's session.
  for (const address of [link, new URL("/topics", link).href, `${first.url()}groups`]) {
    await second.goto(address, { waitUntil: "commit" });
    await second.locator("header.top").waitFor();
    assert.equal(plain(second.url()), plain(address).split("?")[0]);
  }
});

test("another site, another host name and a read-only console change nothing", async (t) => {
  const cluster = await Cluster.start(t);
  const { link } = await cluster.console("--read-only");
  const { origin } = new URL(link);
  const page = await signIn(t, link);
  const post = async () => {
    const response = await fetch("jobs/1/stop", { method: "POST" });
    return `${response.status} ${await response.text()}`;
  };
  assert.match(await page.evaluate(post), /^403 .*--read-only/);

  // A server on another port of the same host receives no cookie. Its form sends the cookie, if it knows the session's path.
  const form = `<form method="post" action="${page.url()}jobs/1/stop"><button>Go</button></form>`;
  const site = createServer(({ headers }, response) =>
    response.setHeader("content-type", "text/html").end(`${form} cookie: ${headers.cookie ?? "none"}`));
  await once(site.listen(0, "127.0.0.1"), "listening");
  t.after(() => site.close());
  await page.goto(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (site.address()).port}`);
  assert.match(await page.content(), /cookie: none/);
  await page.getByText("Go").click();
  await page.getByText("does not come from a page of this console").waitFor();

  const [response] = await once(request(origin, { headers: { host: "other.example" } }).end(), "response");
  assert.equal(response.resume().statusCode, 421);
  assert.match(response.headers["content-security-policy"], /^default-src 'self';/);
});

test("a lost connection is said, and ends when the other side responds again", async (t) => {
  const cluster = await Cluster.start(t);
  const { link, process: server } = await cluster.console();
  const page = await signIn(t, link);
  for (const [paused, banner] of [
    [cluster.dev.process, "The connection to the cluster is lost"],
    [server, "The connection to the console is lost"],
  ]) {
    await page.getByText("Live", { exact: true }).waitFor();
    paused.kill("SIGSTOP");
    await page.getByText(banner).waitFor();
    assert.equal(await page.locator(".health:visible").count(), 0);
    await inspect(page, banner.split(" ")[4] + "-lost");
    paused.kill("SIGCONT");
    await page.getByText(banner).waitFor({ state: "hidden" });
  }
});

test("a form reports a browser that is signed out, and a console that has stopped", async (t) => {
  const cluster = await Cluster.start(t);
  const { link, process: server } = await cluster.console();
  const page = await signIn(t, link);
  await page.goto("/new-topic");
  await page.getByLabel("Name", { exact: true }).fill("orders");

  await page.context().clearCookies();
  await page.getByRole("button", { name: "Preview" }).click();
  await page.getByRole("dialog").getByText("no longer signed in").waitFor();
  await page.keyboard.press("Escape");

  server.kill("SIGKILL");
  await once(server, "exit");
  await page.getByRole("button", { name: "Preview" }).click();
  await page.getByRole("dialog").getByText("The console did not respond").waitFor();
});

test("an update keeps the keyboard focus", async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.quire("topic", "create", "orders");
  const page = await signIn(t, cluster.dev.console);
  await page.goto("/topics");
  await page.getByRole("link", { name: "orders" }).focus();
  await cluster.quire("topic", "create", "refunds");
  await page.getByRole("link", { name: "refunds" }).waitFor();
  assert.equal(await page.locator(":focus").innerText(), "orders");
});

test("a tab that was hidden shows its health only after the next update", async (t) => {
  const cluster = await Cluster.start(t);
  const page = await signIn(t, cluster.dev.console);
  const setHidden = (/** @type {boolean} */ isHidden) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, isHidden);
  await page.getByText("The broker is well").waitFor();
  await setHidden(true);
  cluster.dev.process.kill("SIGSTOP");
  await setHidden(false);
  assert.equal(await page.locator(".health:visible").count(), 0);
  cluster.dev.process.kill("SIGCONT");
  await page.getByText("The broker is well").waitFor();
  await page.locator(".stale").first().waitFor({ state: "detached" });
});
