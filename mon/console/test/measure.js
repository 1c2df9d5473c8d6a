// Measures the cost of the metrics and the console. loadgen/README.md has the command.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { launch, PAGES, Tab } from "./support/browser.js";
import { eventually, Sandbox } from "./support/processes.js";
import { finds, startPrometheus } from "./support/prometheus.js";

const URL = "http://127.0.0.1:7180/";
/** The directory with the `pando` and `loadgen` to compare with. Without it, the first paint is measured. */
const BASELINE = process.env.PANDO_BASELINE;
const PAIRS = 12;
const TICKS_PER_SECOND = 100;

function summary(values, digits) {
  const sorted = values.toSorted((one, other) => one - other);
  const median = (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
  return `median ${median.toFixed(digits)}, from ${sorted[0].toFixed(digits)} to ${sorted.at(-1).toFixed(digits)}`;
}

async function startCluster(line, port = 7100, programs = null) {
  const box = new Sandbox();
  box.env.PANDO_MONS = `127.0.0.1:${port}`;
  if (programs) box.env.PATH = `${programs}:${box.env.PATH}`;
  box.start("cluster", line);
  await eventually(() => box.run("pando health"));
  return box;
}

function clusterSeconds(box) {
  const fields = readFileSync(`/proc/${box.children.get("cluster").pid}/stat`, "utf8").split(" ");
  return (Number(fields[13]) + Number(fields[14])) / TICKS_PER_SECOND;
}

async function browserSeconds() {
  const { processInfo } = await browserSession.send("SystemInfo.getProcessInfo");
  return processInfo.reduce((sum, { cpuTime }) => sum + cpuTime, 0);
}

/** Returns the CPU seconds of the cluster and its clients for a replay. */
async function replay(box) {
  const before = clusterSeconds(box);
  const line = "loadgen replay --trace small --clients 16 --target pando:$PANDO_MONS &>replay.log";
  const [user, system] = (await box.run(`TIMEFORMAT='%U %S'; { time ${line}; } 2>&1`)).split(" ").map(Number);
  return clusterSeconds(box) - before + user + system;
}

/** Both replays run at once, so that the browser and the changing speed of the machine affect them alike. */
async function replayPair(page) {
  const boxes = await Promise.all([startCluster("pando up"), startCluster("pando up --mon-port 7200", 7200, BASELINE)]);
  const tab = await Tab.open(browser, `${URL}#${page.toLowerCase()}`);
  startPrometheus(boxes[0], (config) => config.replaceAll(/(scrape|evaluation)_interval: 15s/g, "$1_interval: 5s"));
  await finds("count(up == 1) == 5");
  const before = { browser: await browserSeconds(), millis: performance.now() };
  const [watched, baseline] = await Promise.all(boxes.map(replay));
  const browserCores = (1000 * ((await browserSeconds()) - before.browser)) / (performance.now() - before.millis);
  await tab.close();
  for (const box of boxes) await box.close();
  console.log(`${page}: ${watched.toFixed(2)} s of CPU, baseline ${baseline.toFixed(2)} s`);
  return { ratio: watched / baseline, browserCores };
}

async function compareReplays() {
  const pairs = [];
  for (let pair = 0; pair < PAIRS; pair++) pairs.push(await replayPair(PAGES[pair % PAGES.length]));
  const column = (name) => pairs.map((pair) => pair[name]);
  console.log("CPU of cluster and clients, watched / baseline:", summary(column("ratio"), 3));
  console.log("Cores of the browser:", summary(column("browserCores"), 3));
}

async function paintManySubtrees() {
  const box = await startCluster("pando up --mds 3");
  await box.run("pando balancer manual");
  for (let group = 0; group < 21; group++) {
    await box.run(
      `pando mkdir /g${group}{,/dir-{1..194}}; pando subtree split /g${group}; pando subtree move /g${group} ${group % 3}`,
    );
    for (let dir = 1; dir <= 194; dir++) await box.run(`pando subtree split /g${group}/dir-${dir}`);
  }
  await setTimeout(10_000);
  for (const name of PAGES) {
    const times = [];
    for (let run = 0; run < 7; run++) {
      const page = await browser.newPage();
      // A new window is busy with its own start.
      await setTimeout(1000);
      await page.goto(`${URL}#${name.toLowerCase()}`, { waitUntil: "commit" });
      await page.waitForFunction(() => document.querySelector("main")?.hidden === false);
      // The frame with the figures is painted when the next one begins.
      times.push(await page.evaluate(() => new Promise(requestAnimationFrame).then(() => performance.now())));
      await page.close();
    }
    console.log(`${name}, ms until the figures are painted:`, summary(times, 0));
  }
  const tab = await Tab.open(browser, `${URL}#subtrees`);
  await eventually(async () => assert.equal(await tab.page.locator("[data-subtree]").count(), 4096));
  await tab.screenshot("many-subtrees");
  await tab.close();
  await box.close();
}

const browser = await launch();
const browserSession = await browser.newBrowserCDPSession();
await (BASELINE ? compareReplays() : paintManySubtrees());
await browser.close();
