// A shared console behind a proxy that terminates TLS, as the manual describes it.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { request } from "node:http";
import { createServer } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";

import { Cluster, confirm, freeAddresses, inspect, open } from "./harness.js";

const PASSWORD = "correct horse battery";

/**
 * Starts a proxy that replaces `Host`, as nginx does by default. A test sets its `target`, and can change the browser's `address`.
 * @param {import("node:test").TestContext} t @param {Cluster} cluster
 */
async function startProxy(t, cluster) {
  await cluster.shell("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy -keyout key.pem -out cert.pem");
  const [key, cert] = await Promise.all(["key.pem", "cert.pem"].map((name) => readFile(join(cluster.home, name))));
  const server = createServer({ key, cert });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  const proxy = { server, url: `https://127.0.0.1:${port}`, target: "", address: "192.0.2.1" };

  server.on("request", (incoming, outgoing) => {
    const { host, hostname, port } = new URL(proxy.target);
    const forwardedFor = [incoming.headers["x-forwarded-for"], proxy.address].filter(Boolean).join(", ");
    const headers = { ...incoming.headers, host, "x-forwarded-proto": "https", "x-forwarded-for": forwardedFor };
    const upstream = request({ hostname, port, path: incoming.url, method: incoming.method, headers, agent: false }, (response) => {
      outgoing.writeHead(response.statusCode ?? 502, response.headers).flushHeaders();
      response.on("error", () => outgoing.destroy()).pipe(outgoing);
    });
    incoming.pipe(upstream.on("error", () => outgoing.destroy()));
    outgoing.on("close", () => upstream.destroy());
  });
  return proxy;
}

test("a shared console works behind a proxy with TLS", { timeout: 120_000 }, async (t) => {
  const cluster = await Cluster.start(t);
  await cluster.shell(`set -e; cat >password
    quire topic create orders --partitions 1; quire produce orders "the first order"
    for user in ada guest; do quire user create $user --password-file password --out $user.toml; done
    quire acl add ada administer; quire cluster authority show --pem >authority.pem`, PASSWORD);
  const proxy = await startProxy(t, cluster);
  const flags = ["--login", "--broker", cluster.dev.address, "--authority", "authority.pem", "--public-url", proxy.url];
  const [address] = await freeAddresses(1);
  const { link } = await cluster.serve("console", "--listen", address, ...flags);
  proxy.target = `http://${address}`;
  const page = await open(t, `${proxy.url}/topics/orders`);

  await t.test("the sign-in stays at the public address, and its cookie needs TLS", async () => {
    assert.equal(new URL(link).origin, proxy.url);
    await inspect(page, "proxy-login");
    await page.getByLabel("User").fill("ada");
    await page.getByLabel("Password").fill(PASSWORD);
    await page.keyboard.press("Enter");
    await page.getByText("the first order").waitFor();
    assert.equal(page.url(), `${proxy.url}/topics/orders`);
    const [cookie] = await page.context().cookies();
    assert.deepEqual([cookie.name.startsWith("__Host-"), cookie.secure, cookie.httpOnly], [true, true, true]);
    await inspect(page, "proxy-records");
  });

  await t.test("a change and a download pass the proxy", async () => {
    await page.goto("/topics/orders/produce");
    await page.locator("[name=value]").fill("the second order");
    await page.getByRole("button", { name: "Preview" }).click();
    await confirm(page);
    assert.equal(page.url(), `${proxy.url}/topics/orders/records/0/1`);

    await page.goto("/topics/orders");
    const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "NDJSON" }).click()]);
    const lines = (await text(await download.createReadStream())).trim().split("\n");
    assert.deepEqual(lines.map((line) => JSON.parse(line).value), ["the first order", "the second order"]);
  });

  await t.test("a tail shows each record once, although the proxy closes its connection", async () => {
    await page.goto("/topics/orders?tail=true");
    await page.getByText("Live", { exact: true }).waitFor();
    await cluster.quire("produce", "orders", "before the break");
    await page.getByText("before the break").waitFor();
    proxy.server.closeAllConnections();
    await cluster.quire("produce", "orders", "after the break");
    await page.getByText("after the break").waitFor();
    assert.equal(await page.getByText("the break").count(), 2);
  });

  await t.test("a request that has not passed the proxy gets no form", async () => {
    const response = await fetch(proxy.target);
    const body = await response.text();
    assert.equal(response.status, 403);
    assert.match(body, /did not come through the proxy/);
    assert.doesNotMatch(body, /type="password"/);
  });

  await t.test("failed sign-ins count for the address that the proxy reports", async () => {
    /** @param {string} password @param {string} claimed */
    const attempt = async (password, claimed) => {
      const headers = { origin: proxy.url, "x-forwarded-for": claimed, cookie: "" };
      return (await page.request.post("/login", { form: { user: "guest", password }, headers, maxRedirects: 0 })).status();
    };
    for (let index = 0; index < 5; index++) assert.equal(await attempt("wrong", `198.51.100.${index}`), 401);
    assert.equal(await attempt(PASSWORD, "198.51.100.9"), 429);
    proxy.address = "192.0.2.2";
    assert.equal(await attempt(PASSWORD, "192.0.2.1"), 303);
  });

  await t.test("a sign-out leads to the form at the public address", async () => {
    await page.goto("/");
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel("Password").waitFor();
    assert.deepEqual([new URL(page.url()).origin, await page.context().cookies()], [proxy.url, []]);
  });
});
