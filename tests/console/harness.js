// Starts a cluster, a console and a browser for one test, and checks the things that every page must get right.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { basename, delimiter, dirname, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

import axe from "axe-core";
import { chromium } from "playwright-core";

/** @typedef {import("node:test").TestContext} TestContext */
/** @typedef {import("playwright-core").Page} Page */

const QUIRE = resolve(process.env.QUIRE ?? "target/debug/quire");
const ANY_PORT = "127.0.0.1:0";
const SESSION_PATH = /\/s\/[\w-]+\//;

/** Text that would open a dialog, end an attribute or reverse its neighbours if a page took it for anything but text. */
export const HOSTILE =
  `"'></script><script>alert(1)</script><img src=x onerror=alert(2)><b hx-get="/" hx-trigger="load">\u202eabc\u001b[31m`;

/** A `quire dev` with its own home directory. */
export class Cluster {
  /** @type {import("node:child_process").ChildProcess[]} */
  #processes = [];
  /** @type {any} The JSON that `quire dev` printed, and its `process`. */
  dev;

  /** @param {string} home */
  constructor(home) {
    this.home = home;
    const inherited = Object.entries(process.env).filter(([name]) => !/^(QUIRE|XDG)_/.test(name));
    this.env = { ...Object.fromEntries(inherited), HOME: home, PATH: `${dirname(QUIRE)}${delimiter}${process.env.PATH}` };
  }

  /** Starts a cluster that ends with the test. @param {TestContext} test @param {string[]} flags */
  static async start(test, ...flags) {
    return Cluster.startWith(test, {}, ...flags);
  }

  /** Like `start`, with more environment. @param {TestContext} test @param {Record<string, string>} env @param {string[]} flags */
  static async startWith(test, env, ...flags) {
    const cluster = await Cluster.withoutBrokers(test);
    Object.assign(cluster.env, env);
    cluster.dev =
      await cluster.serve("dev", "--listen", ANY_PORT, "--admin", ANY_PORT, "--kafka", ANY_PORT, "--console", ANY_PORT, ...flags);
    return cluster;
  }

  /** Makes only the home directory, for a test that starts its own brokers. @param {TestContext} test */
  static async withoutBrokers(test) {
    const cluster = new Cluster(await mkdtemp(join(tmpdir(), "quire-console-")));
    test.after(() => cluster.#remove());
    return cluster;
  }

  /** Runs `quire` and returns its output. Fails if the command fails. @param {string[]} args */
  async quire(...args) {
    return this.#output(QUIRE, args, "");
  }

  /** Runs `quire … --json` and returns the object of each line. @param {string[]} args @returns {Promise<any[]>} */
  async json(...args) {
    return (await this.quire(...args, "--json")).split("\n").filter(Boolean).map((line) => JSON.parse(line));
  }

  /** Runs a line in bash, such as a command that the console shows. @param {string} line @param {string | Buffer} input */
  async shell(line, input = "") {
    return this.#output("bash", ["-c", line], input);
  }

  /** Starts a program that runs until the test ends. @param {string} program @param {string[]} args */
  background(program, ...args) {
    const child = spawn(program === "quire" ? QUIRE : program, args, { env: this.env, cwd: this.home });
    this.#processes.push(child);
    return child;
  }

  /** Starts a `quire` server, and returns its first line of JSON and its `process`. @param {string[]} args */
  async serve(...args) {
    const child = this.background("quire", ...args, "--json");
    let errors = "";
    child.stderr.on("data", (data) => (errors += data));
    const failed = once(child, "close").then(() => assert.fail(`quire ${args[0]} ended: ${errors}`));
    const [line] = await Promise.race([once(createInterface(child.stdout), "line"), failed]);
    return { ...JSON.parse(line), process: child };
  }

  /** Starts `quire console`, and returns its `link` and `process`. @param {string[]} flags */
  async console(...flags) {
    return this.serve("console", "--listen", ANY_PORT, ...flags);
  }

  /** @param {string} program @param {string[]} args @param {string | Buffer} input */
  async #output(program, args, input) {
    const running = promisify(execFile)(program, args, { env: this.env, cwd: this.home, maxBuffer: 2 ** 26 });
    running.child.stdin?.on("error", () => {}).end(input);
    return (await running).stdout;
  }

  async #remove() {
    const running = this.#processes.filter((child) => child.exitCode === null && child.signalCode === null);
    await Promise.all(running.map((child) => child.kill("SIGKILL") && once(child, "exit")));
    await rm(this.home, { recursive: true });
  }
}

/** Returns distinct addresses that are free now. @param {number} count */
export async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

/** Starts Chromium, which ends with the test. @param {TestContext} test */
export async function startBrowser(test) {
  const candidates = (process.env.PATH ?? "").split(delimiter).map((folder) => join(folder, "chromium"));
  const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync) ?? assert.fail("missing: chromium");
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  test.after(() => browser.close());
  return browser;
}

/** @type {WeakMap<Page, string[]>} */
const problemsOfPage = new WeakMap();

/**
 * Opens a sign-in link in a new browser. `page.goto` then takes paths.
 * @param {TestContext} test @param {string} link
 */
export async function signIn(test, link) {
  const page = await open(test, link);
  await page.locator("header.top").waitFor();
  return page;
}

/** Opens an address in a new browser, and collects the page's problems for `inspect`. @param {TestContext} test @param {string} link */
export async function open(test, link) {
  const { origin } = new URL(link);
  const browser = await startBrowser(test);
  // The tests sign their own certificates.
  const page = await browser.newPage({ baseURL: new URL("/", link).href, viewport: { width: 1440, height: 900 }, ignoreHTTPSErrors: true });
  /** @type {string[]} */
  const problems = [];
  problemsOfPage.set(page, problems);
  page.on("dialog", (dialog) => problems.push(`a script opened a dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("pageerror", (error) => problems.push(`${error.stack}`));
  page.on("console", (message) => /Content.Security.Policy/i.test(message.text()) && problems.push(message.text()));
  page.on("request", (request) => new URL(request.url()).origin !== origin && problems.push(`loaded ${request.url()}`));
  const assets = process.env.QUIRE_ASSETS;
  if (assets) {
    await page.route("**/assets/*", (route) => {
      const path = join(assets, basename(new URL(route.request().url()).pathname));
      return existsSync(path) ? route.fulfill({ path }) : route.fallback();
    });
  }
  // A plain path would get the sign-in page first, which hides the status of the page itself.
  const goto = page.goto.bind(page);
  let root = "/";
  page.on("framenavigated", () => (root = new URL(page.url()).pathname.match(SESSION_PATH)?.[0] ?? root));
  page.goto = (address, options) => goto(address.startsWith("/") ? root + plain(address).slice(1) : address, options);
  await page.goto(link);
  return page;
}

/** Removes the session's path from an address. @param {string | null} address */
export function plain(address) {
  return `${address}`.replace(SESSION_PATH, "/");
}

/** Requests a path under the session's path, with the browser's cookie. @param {Page} page @param {string} path */
export async function get(page, path) {
  return page.request.get(await page.locator("html").getAttribute("data-root") + path.slice(1));
}

/**
 * Checks the page at 1,440 and 390 pixels, in light and dark, and saves a picture of each if QUIRE_PICTURES names a folder.
 * @param {Page} page @param {string} name
 */
export async function inspect(page, name) {
  await page.evaluate(axe.source);
  for (const [width, colorScheme] of /** @type {const} */ ([[390, "dark"], [1440, "light"]])) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    // Charts adapt their size in the next frame.
    await page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));
    if (process.env.QUIRE_PICTURES) {
      await page.screenshot({ path: join(process.env.QUIRE_PICTURES, `${name}-${width}.png`), fullPage: true, caret: "initial" });
    }
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    assert.ok(overflow <= 0, `${name} is ${overflow} pixels wider than ${width}`);
    assert.deepEqual(await accessibilityViolations(page), [], `${name} at ${width} pixels`);
  }
  const unescaped = await page.evaluate(() => ({
    // Tab and line feed are the only control characters that may reach the screen.
    characters: document.body.innerText.match(/[^\P{Cc}\t\n]|[\u202a-\u202e\u2066-\u2069]/gu) ?? [],
    elements: document.querySelectorAll("body script, body img[src='x'], b[hx-get]").length,
  }));
  assert.deepEqual(unescaped, { characters: [], elements: 0 }, `${name} shows users' text unescaped`);
  const outsideSession = await page.evaluate(() => {
    const root = document.documentElement.dataset.root ?? "/";
    const attributes = [...document.querySelectorAll("body *")].flatMap((element) => [...element.attributes]);
    const addressName = /^(href|.*action|hx-|data-(address|events|hx-|undo))/;
    const paths = attributes.filter(({ name, value }) => addressName.test(name) && value[0] === "/");
    return paths.map(({ value }) => value).filter((path) => !path.startsWith(root));
  });
  assert.deepEqual(outsideSession, [], `${name} has addresses to which the browser sends no cookie`);
  assert.deepEqual(problemsOfPage.get(page) ?? [], []);
}

/** Runs axe's rules for WCAG 2.1 AA. Long tables repeat themselves, so only their first rows count. @param {Page} page */
async function accessibilityViolations(page) {
  return page.evaluate(async () => {
    const { axe: injected } = /** @type {{ axe: typeof axe }} */ (/** @type {unknown} */ (globalThis));
    const runOnly = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa"];
    const { violations } =
      await injected.run({ exclude: ["tbody > tr:nth-child(n + 6)"] }, { runOnly, preload: false, resultTypes: ["violations"] });
    return violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
  });
}

/** Waits for the dialog of a change, and returns the command that it shows. @param {Page} page */
export async function shownCommand(page) {
  return (await page.locator("dialog[open] .command code").last().textContent()) ?? "";
}

/** Confirms the dialog's change, and waits for the page that follows. @param {Page} page */
export async function confirm(page) {
  const loaded = page.waitForEvent("load");
  await page.locator("dialog[open] button:is(.primary, .danger)").click();
  const failed = page.locator("dialog[open] .failure").textContent().then((text) => assert.fail(`${text}`), () => loaded);
  await Promise.race([loaded, failed]);
}
