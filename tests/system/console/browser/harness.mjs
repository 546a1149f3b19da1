// Drives Chromium for one test script, against the cluster that mod.rs describes.
//
// A script fails on an uncaught error in a page, a violation of the content security policy, a
// native dialog, and a request to another origin. The policy stays on, so Playwright's
// `waitForFunction` does not work: wait with locators or `eventually`.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

const setup = JSON.parse(process.env.KEEPFS_TEST_BROWSER);
const require = createRequire(path.join(setup.packages, 'package.json'));
const { chromium } = require('playwright-core');
const axe = require('axe-core');

const WAIT_MS = 1000 * Number(process.env.KEEPFS_TEST_BROWSER_SECONDS ?? 90);
const SCRIPT_MS = 600_000;
const WIDE = { width: 1280, height: 800 };
const NARROW = { width: 390, height: 844 };
const CHROMIUM_FLAGS = [
  '--disable-gpu',
  '--disable-quic',
  '--no-proxy-server',
  '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*, EXCLUDE localhost',
];

const problems = [];
let browser;

export { assert };

/** The daemons, with the fields of `Host` in mod.rs. `start` does not wait for the mount. */
export const hosts = setup.hosts.map((host, index) => ({
  ...host,
  async kill() {
    this.pid = await askTest({ kill: index });
  },
  async start() {
    this.pid = await askTest({ start: index });
  },
}));

/** Sends one request at a time to mod.rs. Returns the daemon's pid, if it is running. */
async function askTest(request) {
  console.log(JSON.stringify(request));
  const [reply] = await once(process.stdin, 'data');
  return Number(reply) || undefined;
}

// Node's pipes are sockets, which bash takes for a remote login that reads ~/.bashrc.
const BASH_FLAGS = ['--norc', '-euo', 'pipefail', '-c'];
const SHELL_OPTIONS = {
  cwd: setup.directory,
  env: {
    ...process.env,
    ...Object.fromEntries(hosts.map((host) => [host.name, host.mount])),
    PATH: `${path.dirname(setup.keepfs)}:${process.env.PATH}`,
  },
};

/**
 * Runs a bash script that must succeed, and returns its output. `$a`, `$b`, ... are the mounts,
 * `$1`, `$2`, ... are `args`, and `keepfs` is the program under test.
 */
export async function sh(script, ...args) {
  const argv = [...BASH_FLAGS, script, 'bash', ...args];
  const options = { ...SHELL_OPTIONS, timeout: WAIT_MS };
  return (await promisify(execFile)('bash', argv, options)).stdout.trimEnd();
}

/** Starts a script like `sh`. Its process group is killed by `kill()`, or when the test ends. */
export function background(script, ...args) {
  const options = { ...SHELL_OPTIONS, detached: true, stdio: ['ignore', 'ignore', 'inherit'] };
  const child = spawn('bash', [...BASH_FLAGS, script, 'bash', ...args], options);
  const kill = () => {
    if (child.exitCode === null && child.signalCode === null) process.kill(-child.pid, 'SIGKILL');
  };
  process.setMaxListeners(0).on('exit', kill);
  return { pid: child.pid, kill };
}

/** Polls until `condition` returns a truthy value without throwing, and returns that value. */
export async function eventually(description, condition) {
  let cause;
  for (const deadline = Date.now() + WAIT_MS; Date.now() < deadline; await sleep(100)) {
    try {
      const value = await condition();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`not within ${WAIT_MS} ms: ${description}`, { cause });
}

/** Waits until a page or locator shows `text`, which is a substring or a regular expression. */
export function shows(scope, text) {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

/** Waits until a page or locator does not show `text`. */
export function lacks(scope, text) {
  return scope.getByText(text).filter({ visible: true }).first().waitFor({ state: 'detached' });
}

/** Opens `location` of a host's console in a new browser profile, and returns the page. */
export async function open(host, location = '/') {
  const context = await browser.newContext({
    baseURL: host.url,
    viewport: WIDE,
    locale: 'en-US',
    timezoneId: 'UTC',
    reducedMotion: 'reduce',
  });
  context.setDefaultTimeout(WAIT_MS);
  await watchForProblems(context, new URL(host.url).origin);
  if (process.env.KEEPFS_TEST_ASSETS) await context.route('/assets/**', serveFromDisk);
  const page = await context.newPage();
  await page.goto(location);
  return page;
}

/** Like `open`, with a login link for the role `admin` or `viewer`. */
export function login(host, role, location = '/') {
  return open(host, `${location}#token=${host[role]}`);
}

function serveFromDisk(route) {
  const name = new URL(route.request().url()).pathname.slice('/assets/'.length);
  return route.fulfill({ path: path.join(process.env.KEEPFS_TEST_ASSETS, name) });
}

async function watchForProblems(context, origin) {
  context.on('weberror', (event) => problems.push(`page error: ${event.error().stack}`));
  context.on('request', (request) => {
    const url = new URL(request.url());
    if (url.origin !== origin) problems.push(`request to another origin: ${url}`);
  });
  context.on('dialog', (dialog) => {
    if (dialog.type() !== 'beforeunload') problems.push(`${dialog.type()}(): ${dialog.message()}`);
    // The page may have been closed since.
    dialog.accept().catch(() => {});
  });
  await context.exposeFunction('reportToTest', (problem) => problems.push(problem));
  await context.addInitScript(() => {
    addEventListener('securitypolicyviolation', ({ violatedDirective, sourceFile, lineNumber }) => {
      reportToTest(`violation of ${violatedDirective} at ${sourceFile}:${lineNumber}`);
    });
  });
}

/** Checks a page's accessibility in both themes and its two layouts, and saves screenshots. */
export async function check(page, name) {
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(`${axe.source};0`);
  await page.setViewportSize(NARROW);
  await screenshot(page, `${name}-narrow`);
  const width = await page.evaluate(() => document.documentElement.scrollWidth);
  if (width > NARROW.width) problems.push(`${name}: ${width} px wide on a narrow screen`);
  await page.setViewportSize(WIDE);
  const cut = await page.locator('.table-scroll').evaluateAll((tables) =>
    tables.filter((it) => it.scrollWidth > it.clientWidth + 1).map((it) => it.ariaLabel));
  if (cut.length > 0) problems.push(`${name}: tables are cut off on a wide screen: ${cut}`);
  // Only colors differ between the themes, so the other rules run once.
  await audit(page, name, 'dark', { runOnly: ['color-contrast', 'link-in-text-block'] });
  await audit(page, name, 'light', {});
}

async function audit(page, name, colorScheme, options) {
  await page.emulateMedia({ colorScheme });
  await screenshot(page, `${name}-${colorScheme}`);
  const violations = await page.evaluate(async (options) => {
    const transitions = document.getAnimations().filter((it) => it instanceof CSSTransition);
    transitions.forEach((transition) => transition.finish());
    // A live update can change the page while axe examines it. Such a run proves nothing.
    for (let attempt = 1; ; attempt++) {
      const before = document.body.outerHTML;
      const { violations } = await axe.run(options);
      const isStable = before === document.body.outerHTML;
      if (violations.length === 0 || isStable || attempt === 3) return violations;
    }
  }, { preload: false, resultTypes: ['violations'], ...options });
  for (const { id, nodes } of violations) {
    const [{ html, failureSummary }] = nodes;
    problems.push(`${name}, ${colorScheme}: ${id} (${nodes.length}): ${html}\n${failureSummary}`);
  }
}

/** Saves `name`.png if KEEPFS_TEST_SCREENSHOTS names a directory. */
export async function screenshot(page, name) {
  const directory = process.env.KEEPFS_TEST_SCREENSHOTS;
  if (!directory) return;
  await page.screenshot({ path: path.join(directory, `${name}.png`), fullPage: true });
}

/** Runs `{description: async function}` in order, and exits. Each step opens its own pages. */
export async function run(steps) {
  setTimeout(() => exit(`the script took more than ${SCRIPT_MS} ms`), SCRIPT_MS);
  process.stdin.on('end', () => exit('the test has ended')).resume();
  const executablePath = await sh('command -v chromium');
  browser = await chromium.launch({ executablePath, args: CHROMIUM_FLAGS });
  for (const [description, step] of Object.entries(steps)) {
    console.log(`${process.uptime().toFixed(1)} s: ${description}`);
    try {
      await step();
    } catch (error) {
      problems.push(`failed: ${description}`, error);
      await Promise.allSettled(browser.contexts().flatMap((it) => it.pages()).map(describe));
      break;
    }
    await Promise.all(browser.contexts().map((context) => context.close()));
  }
  await browser.close();
  exit();
}

async function describe(page, index) {
  const text = await page.evaluate(() => document.body.innerText.slice(0, 3000));
  problems.push(`${page.url()} shows:\n${text}`);
  await screenshot(page, `failure-${index}`);
}

function exit(...reasons) {
  const all = new Set([...problems, ...reasons]);
  all.forEach((problem) => console.error(problem));
  process.exit(all.size === 0 ? 0 : 1);
}
