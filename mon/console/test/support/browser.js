// A headless Chromium that shows the console.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { chromium } from "playwright-core";
import { eventually, LIMIT_MILLIS, OUTPUT } from "./processes.js";

export const PAGES = ["Overview", "Subtrees", "Storage", "Clients", "Members"];
export const DESKTOP = { width: 1360, height: 860 };

export function launch() {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({
    executablePath,
    args: ["--no-proxy-server", "--disable-gpu", "--host-resolver-rules=MAP *.test 127.0.0.1"],
  });
}

export class Tab {
  /** Errors of scripts, and requests to other sites. */
  faults = [];

  static async open(browser, url) {
    const tab = new Tab();
    const page = (tab.page = await browser.newPage({ viewport: DESKTOP, ignoreHTTPSErrors: true }));
    page.setDefaultTimeout(LIMIT_MILLIS);
    page.on("pageerror", (error) => tab.faults.push(error.message));
    page.on("console", (message) => /Content Security/.test(message.text()) && tab.faults.push(message.text()));
    page.on("request", (request) => request.url().startsWith(new URL(url).origin) || tab.faults.push(request.url()));
    await page.goto(url);
    return tab;
  }

  async go(name) {
    await this.page.getByRole("link", { name, exact: true }).click();
    await this.page.locator("nav [aria-current]", { hasText: name }).waitFor();
  }

  /** Returns the visible text of the part with a label, or of the page. */
  async text(label) {
    const part = this.page.locator(label ? `[aria-label="${label}"]:visible` : "body");
    return (await part.allInnerTexts()).join().replace(/\s+/g, " ");
  }

  /** Waits until a part shows a text, and returns the match. */
  shows(label, pattern) {
    return eventually(async () => {
      const match = pattern.exec(await this.text(label));
      if (!match) assert.fail(`${label} lacks ${pattern}: ${await this.text()}`);
      return match;
    });
  }

  async screenshot(name) {
    await this.page.evaluate(() => document.getAnimations().forEach((animation) => animation.finish()));
    return this.page.screenshot({ path: join(OUTPUT, `${name}.png`), fullPage: true, caret: "initial" });
  }

  async close() {
    await this.page.close();
    assert.deepEqual(this.faults, []);
  }
}
