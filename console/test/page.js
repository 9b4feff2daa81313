// Chromium with one page, and what the cases do on it. With SIXFOLD_SCREENSHOTS=DIR it saves a picture of each stage.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import process from "node:process";
import { chromium } from "playwright-core";

export const programs = process.env.SIXFOLD_PG_BIN ?? "/usr/lib/postgresql/15/bin";
const [DESKTOP, PHONE] = [{ width: 1360, height: 1000 }, { width: 420, height: 800 }];
export const MARKUP = '<img src=x onerror="document.title=1">';

const browser = await chromium.launch({
  executablePath: process.env.SIXFOLD_CHROMIUM ?? "/usr/bin/chromium",
  args: ["--disable-background-networking", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
export const page = await browser.newPage({ viewport: DESKTOP, permissions: ["clipboard-read", "clipboard-write"] });
page.setDefaultTimeout(180_000);
const problems = [];
page.on("pageerror", (error) => problems.push(error.message));
page.on("console", (message) => message.text().includes("Content Security Policy") && problems.push(message.text()));

/** @type {(name: string) => import("playwright-core").Locator} */
export const card = (name) => page.getByRole("region", { name, exact: true });
/** @type {(name: string) => import("playwright-core").Locator} */
export const button = (name) => page.getByRole("button", { name, exact: true });
/** @type {(name: string, state: RegExp) => Promise<void>} */
export const instance = (name, state) => card("Instances").getByRole("row", { name }).filter({ hasText: state }).waitFor();

/** @param {string} name */
export async function picture(name) {
  if (process.env.SIXFOLD_SCREENSHOTS) await page.screenshot({ path: `${process.env.SIXFOLD_SCREENSHOTS}/${name}.png`, fullPage: true });
}

/** Checks that this stage also fits a phone, and takes both pictures.
 * @param {string} name */
export async function stage(name) {
  await picture(name);
  await page.setViewportSize(PHONE);
  for (let looks = 0; await page.evaluate("document.documentElement.scrollWidth > innerWidth"); looks++) {
    assert.ok(looks < 600, `${name} is wider than a phone`);
    await page.waitForTimeout(100);
  }
  await picture(`${name}-narrow`);
  await page.setViewportSize(DESKTOP);
}

/** The arguments with which PostgreSQL's clients reach the cluster that is shown. */
export async function connection() {
  const [host, port] = (await page.getByText("Writer endpoint").locator("+ dd").innerText()).split(":");
  return ["-h", host, "-p", port, "-U", "postgres"];
}

/** @param {string} query */
export async function sql(query) {
  return execFileSync(`${programs}/psql`, ["-XAtqw", ...(await connection()), "-c", query], { encoding: "utf8" }).trim();
}

/** @type {(id: string, secret: string) => Promise<void>} */
export async function signIn(id, secret) {
  await page.getByLabel("Access key ID").fill(id);
  await page.keyboard.press("Tab");
  await page.keyboard.press("Control+A");
  await page.keyboard.type(secret);
  await page.keyboard.press("Enter");
}

/** Tabs to a button and presses it, once it can be used or cannot.
 * @type {(name: string, disabled?: boolean) => Promise<void>} */
export async function press(name, disabled = false) {
  await page.locator("header, dialog, nav").getByRole("button", { name, exact: true, disabled }).last().waitFor();
  for (let tabs = 0; !(await page.locator(":is(header, dialog, nav) button:focus").allInnerTexts()).includes(name); tabs++) {
    assert.ok(tabs < 40, `${name} cannot be reached by keyboard`);
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press("Enter");
}

/** @param {string} name */
export async function open(name) {
  await page.getByRole("link", { name: `available ${name}`, exact: true }).click();
  await page.getByRole("heading", { name, exact: true }).waitFor();
}

/** Runs the cases against the console at this address, and closes the browser.
 * @type {(url: string, cases: (() => Promise<void>)[]) => Promise<void>} */
export async function run(url, cases) {
  try {
    assert.match(url, /^http:\/\/127\.0\.0\.1:/);
    page.on("request", (request) => request.url().startsWith(url) || problems.push(`request for ${request.url()}`));
    await page.goto(url);
    for (const one of cases) await one();
    assert.deepEqual(problems, []);
  } catch (error) {
    await picture("failure");
    process.stderr.write(`The page showed:\n${await page.locator("body").innerText()}\n${problems.join("\n")}\n`);
    throw error;
  } finally {
    await browser.close();
  }
}
