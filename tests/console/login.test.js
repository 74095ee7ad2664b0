// A console that a team shares: passwords, each user's own permissions, the end of sessions, and TLS.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { test } from "node:test";
import { connect } from "node:tls";

import { Cluster, HOSTILE, confirm, get, inspect, open, plain, shownCommand, signIn } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

const PASSWORD = "grüne Äpfel & 100% +";

/** Sends the form, and returns the status of the response. @param {Page} page @param {string} user */
async function submit(page, user, password = PASSWORD) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  const [response] = await Promise.all([page.waitForResponse("**/login"), page.waitForEvent("load"), page.keyboard.press("Enter")]);
  return response.status();
}

/** Posts a form as a page of the console does. @param {URL} url @param {Record<string, string>} form */
function post(url, form, headers = {}) {
  return fetch(url, { method: "POST", body: new URLSearchParams(form), headers: { origin: url.origin, ...headers }, redirect: "manual" });
}

/** Signs in without a browser. @param {string} link @param {string} user */
async function startSession(link, user) {
  const response = await post(new URL("/login", link), { user, password: PASSWORD });
  assert.equal(response.status, 303);
  const headers = { cookie: response.headers.getSetCookie()[0].split(";")[0] };
  return {
    get: (/** @type {string} */ path) => fetch(new URL(path, link), { headers }),
    post: (/** @type {string} */ path, form = {}) => post(new URL(path, link), form, headers),
  };
}

test("a team shares one console", { timeout: 120_000 }, async (t) => {
  const cluster = await Cluster.startWith(t, { QUIRE_AUDIT_ENABLED: "true" });
  await cluster.shell(`set -e; cat >password
    for topic in orders salaries; do quire topic create $topic --partitions 1; quire produce $topic "one of the $topic"; done
    for user in reader operator guest; do quire user create $user --password-file password --out $user.toml; done
    quire acl add reader consume --topic orders; quire acl add operator administer
    quire cluster authority show --pem >authority.pem`, PASSWORD);
  // The default profile is an administrator's, and must give nobody its permissions.
  const { link } = await cluster.console("--login");
  const page = await open(t, new URL("/topics/orders?partition=0", link).href);
  const operator = await startSession(link, "operator");

  await t.test("the form leads to the requested page, also after a mistake", async () => {
    assert.equal(await submit(page, HOSTILE), 401);
    await page.getByText("The user name or the password is wrong.").waitFor();
    await inspect(page, "login");
    assert.equal(await submit(page, "reader "), 303);
    assert.equal(plain(page.url()), `${link}topics/orders?partition=0`);
    await page.getByText("one of the orders").waitFor();
    await inspect(page, "login-reader");
  });

  await t.test("users share no records, samples or jobs", async () => {
    const record = "/topics/salaries/records/0/0/value";
    assert.equal(await (await operator.get(record)).text(), "one of the salaries");
    assert.match(await (await get(page, record)).text(), /NOT_AUTHORIZED/);
    while (!(await (await operator.get("/topics")).text()).includes("salaries"));
    await page.goto("/topics");
    await page.getByRole("link", { name: "orders" }).waitFor();
    assert.doesNotMatch(await page.content(), /salaries/);

    const replay = { topic: "salaries", into: "salaries", from: "1h", length: "2h", speed: "flat-out" };
    const preview = await (await operator.post("/changes/replay-into-topic", replay)).text();
    const form = preview.match(/name="form" value="(.*?)"/)?.[1].replaceAll("&amp;", "&") ?? assert.fail(preview);
    const started = await operator.post("/changes/replay-into-topic/confirm", { form });
    assert.match(await started.text(), /\/jobs\/1/);
    assert.equal((await get(page, "/jobs/1")).status(), 404);
    assert.equal((await (await startSession(link, "operator")).get("/jobs/1")).status, 200);
  });

  await t.test("a sign-out ends the cookie and its streams, and no other session", async () => {
    const [{ name, value }] = await page.context().cookies();
    const connect = () => fetch(`${link}connection`, { headers: { cookie: `${name}=${value}` } });
    const other = await startSession(link, "reader");
    const ended = assert.rejects((await connect()).text());
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel("Password").waitFor();
    await ended;
    assert.deepEqual([(await connect()).status, (await other.get("/")).status, await page.context().cookies()], [401, 200, []]);
  });

  await t.test("the audit log names the person", async () => {
    await (await startSession(link, "reader")).post("/changes/create-topic/confirm", { form: "name=refunds" });
    await page.goto("/new-topic");
    await submit(page, "operator");
    await page.getByLabel("Name", { exact: true }).fill("refunds");
    await page.keyboard.press("Enter");
    assert.equal(await shownCommand(page), "quire topic create refunds");
    await confirm(page);
    let events;
    do events = (await cluster.json("audit")).filter((it) => it.resource === "refunds");
    while (!events.some((it) => it.result === "ok"));
    assert.deepEqual(events.map((it) => [it.principal, it.result]), [["reader", "refused"], ["operator", "ok"]]);
    const logins = (await cluster.json("audit", "--action", "login")).filter((it) => it.details.mechanism === "password");
    assert.deepEqual(new Set(logins.map((it) => `${it.principal} ${it.result}`)), new Set(["operator ok", "null refused", "reader ok"]));
  });

  await t.test("a form that is sent without a session leads to the sign-in", async () => {
    await page.goto("/new-topic");
    await page.getByLabel("Name", { exact: true }).fill("returns");
    // A stream that opens without the cookie would lead to the sign-in too.
    await page.getByText("Live", { exact: true }).waitFor();
    await page.context().clearCookies();
    await page.keyboard.press("Enter");
    assert.equal(await submit(page, "operator"), 303);
    assert.equal(plain(page.url()), `${link}new-topic`);
  });

  await t.test("another site can neither sign in nor sign out", async () => {
    const form = `<form method="post"><input name="user" value="reader"><input name="password" value="${PASSWORD}">
      <button formaction="${link}login">login</button><button formaction="${page.url().match(/.*?\/s\/.*?\//)}logout">logout</button></form>`;
    const site = createServer((_, response) => response.setHeader("content-type", "text/html; charset=utf-8").end(form));
    await once(site.listen(0, "127.0.0.1").unref(), "listening");
    for (const name of ["login", "logout"]) {
      await page.goto(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (site.address()).port}`);
      await page.getByRole("button", { name }).click();
      await page.getByText("does not come from a page of this console").waitFor();
    }
    await page.goto("/");
    assert.equal(await (await get(page, "/session")).text(), "operator");
  });

  await t.test("parallel guesses are limited, and other users at that address still sign in", async () => {
    const attempt = async (password = "wrong") => (await post(new URL("/login", link), { user: "guest", password })).status;
    assert.deepEqual((await Promise.all(Array.from({ length: 7 }, () => attempt()))).sort(), [401, 401, 401, 401, 401, 429, 429]);
    assert.equal(await attempt(PASSWORD), 429);
    await startSession(link, "reader");
  });

  await t.test("another host name gets the health route and no form", async () => {
    for (const [path, status] of [["healthz", 200], ["", 403]]) {
      const [response] = await once(request(link + path, { headers: { host: "console.example.com" } }).end(), "response");
      assert.equal(response.resume().statusCode, status);
    }
  });

  await t.test("HTTPS needs no profile, and follows its certificate's files", async () => {
    await cluster.shell(`for name in first second; do
      openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name -keyout $name.key -out $name.pem; done`);
    const flags = ["--login", "--broker", cluster.dev.address, "--authority", "authority.pem", "--tls-certificate", "first.pem"];
    await assert.rejects(cluster.console(...flags, "--tls-key", "second.key"), /not the key of the first certificate in first.pem/);
    const url = new URL((await cluster.console(...flags, "--tls-key", "first.key", "--read-only")).link);
    const secure = await page.context().browser()?.newPage({ ignoreHTTPSErrors: true }) ?? assert.fail();
    await secure.goto(`${url}topics`);
    assert.equal(await submit(secure, "operator"), 303);
    const [cookie] = await secure.context().cookies();
    assert.deepEqual([cookie.name, cookie.secure, cookie.httpOnly], [`__Host-quire-session-${url.port}`, true, true]);
    assert.match(await secure.evaluate(async () => (await fetch("/jobs/1/stop", { method: "POST" })).text()), /--read-only/);
    await secure.close();
    assert.equal(await (await fetch(`http://${url.host}`)).text(), "Open this address with https://\n");

    for (const [renewed, expected] of [["pem", "first"], ["key", "second"]]) {
      await cluster.shell(`mv second.${renewed} first.${renewed}`);
      const socket = connect({ host: url.hostname, port: Number(url.port), rejectUnauthorized: false });
      await once(socket, "secureConnect");
      assert.equal(socket.getPeerCertificate().subject.CN, expected);
      socket.destroy();
    }
  });

  await t.test("expiry, a new password and a deleted user end sessions with their streams", async () => {
    const expiring = ["--session-idle", "--session-max"].map(async (flag) =>
      startSession((await cluster.console("--login", flag, "1s")).link, "guest"));
    const sessions = await Promise.all([startSession(link, "reader"), ...expiring]);
    const ended = sessions.map(async (session) => {
      await (await session.get("/connection")).text().catch(() => {});
      return (await session.get("/")).status;
    });
    await page.goto("/topics/salaries");
    await cluster.shell("quire user password operator --yes && quire user delete reader --yes");
    await page.getByText("Your session has ended.").waitFor();
    assert.equal(plain(page.url()), `${link}topics/salaries`);
    assert.deepEqual(await Promise.all(ended), [401, 401, 401]);
  });
});

test("people sign in while the console's own broker is down", { timeout: 120_000 }, async (t) => {
  const cluster = await Cluster.start(t, "--brokers", "3");
  await cluster.shell("cat >password; quire user create ada --password-file password --out ada.toml", PASSWORD);
  const { link } = await cluster.console("--login", "--broker", cluster.dev.brokers[0].address);
  await (await startSession(link, "ada")).get("/topics");

  const admin = await signIn(t, cluster.dev.console);
  await admin.goto("/cluster");
  await admin.getByRole("button", { name: "Stop", exact: true }).first().click();
  await confirm(admin);
  const page = await open(t, link);
  assert.equal(await submit(page, "ada", "wrong"), 401);
  assert.equal(await submit(page, "ada"), 303);
});
