// The pages and the commands beside the load of `pando up --demo`, without credentials.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { DESKTOP, launch, PAGES, Tab } from "./support/browser.js";
import { checkLayout } from "./support/layout.js";
import { eventually, OUTPUT, Sandbox } from "./support/processes.js";

const HOSTILE = String.raw`$'<img src=x onerror=alert(1)>"\'\n\e[2J\xff'`;
const HOSTILE_AS_TEXT = String.raw`<img src=x onerror=alert(1)>"'\n\u{1b}[2J\xff`;
/** The load of the demo repeats after this time. It is uneven only in parts of it. */
const WAVE_MILLIS = 90_000;

const box = new Sandbox();
// A foreign site, which also takes the usual port of the console.
const foreignSite = createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<p>foreign"));
let browser;
let tab;
let url;

before(async () => {
  await once(foreignSite.listen(7180, "127.0.0.1"), "listening");
  Object.assign(box.env, { PANDO_MONS: "127.0.0.1", TMPDIR: box.dir });
  box.start("demo", "pando up --demo");
  url = await eventually(() => /The console is at (\S+)/.exec(readFileSync(join(OUTPUT, "demo.log"), "utf8"))[1]);
  browser = await launch();
  tab = await Tab.open(browser, url);
});

after(async () => {
  foreignSite.close();
  await browser?.close();
  await box.close();
});

test("the console takes a free port if the usual one is in use, unless that was asked for", async () => {
  assert.notEqual(new URL(url).port, "7180");
  assert.equal(await box.run("pando console"), `${url}\n`);
  await assert.rejects(box.run("pando up --mon-port 0 --http 127.0.0.1:7180"), /--http: 127.0.0.1:7180 is in use/);
});

test("each page shows the load", async () => {
  await tab.shows("Verdict", /^Healthy .* Ranks up 3 of 3 OSDs up 3 of 3 Clients 15 .* Full in /);
  await tab.shows("Requests per second", /second [1-9][\d,]{2}/);
  await tab.shows("Latency", /ms ?p99 .* ms ?median/);
  await tab.shows("Throughput", /iB\/s ?read .*iB\/s ?written/);
  // Many moves in one report of a rank share one event. The speed of the machine decides how many that are.
  await tab.shows(
    "Events",
    /moved from mds.\d to mds.\d, with a pause of|subtrees moved away from mds.\d, with pauses/,
  );
  await tab.page.locator('.chart .line[d*="L"]').first().waitFor({ state: "attached" });
  await tab.go("Subtrees");
  await tab.shows(null, /16 subtrees on 3 ranks/);
  const area = (path) =>
    tab.page.locator(`[title^="${path}"]`).evaluate((tile) => tile.offsetWidth * tile.offsetHeight);
  await eventually(async () => assert.ok((await area("/builds/linux")) > 3 * (await area("/tools"))));
  await tab.go("Storage");
  await tab.shows("OSDs", /osd.3 ?up host-2 \d+ % of .* ms .* ms/);
  await tab.shows("Cache of mds.1", /inodes [\d.]+ KiB .* bodies [\d.]+ [KM]iB .* more memory would not help/);
  await checkLayout(tab, "Storage-busy");
  await tab.go("Clients");
  await tab.shows("Clients", /demo client in \/builds\/linux 127.0.0.1 – [1-9]\d* % [1-9]/);
});

test("the balancer has decided the moves", async () => {
  await eventually(async () => {
    const decisions = await (await fetch(`${url}api/decisions`)).json();
    assert.ok(decisions.some(({ moves }) => moves.length > 0));
  }, 2 * WAVE_MILLIS);
});

test("the map of the usage leads to the largest directory, and back", async () => {
  await tab.go("Storage");
  await tab.shows(
    "Quotas and trashes",
    /\/datasets\/speech 1\d.\d MiB of 16.0 MiB, [78]\d %.*\/home .* 1 name, kept for 60 min/,
  );
  await tab.shows("Usage", /MiB [\d,]+ files in 20 directories datasets 1\d.\d MiB/);
  await tab.page.locator(".area", { hasText: "datasets" }).click();
  await tab.shows("Usage", /\/ ?datasets .* speech ?quota [78]\d % 1\d.\d MiB images/);
  await tab.screenshot("Storage-descended");
  await tab.page.locator("button.entry", { hasText: "speech" }).click();
  await tab.page.getByRole("button", { name: "Files", exact: true }).click();
  await tab.shows("Usage", /datasets ?speech .* Files \d+ files$/);
  await tab.page.locator(".crumbs button").first().click();
  await tab.shows("Usage", /in 20 directories/);
});

test("the page Storage lists the clones", async () => {
  await box.run("pando mkdir /base");
  await box.run("pando clone --keep 2h /base /try");
  await tab.go("Storage");
  await tab.shows("Clones", /\/try \/base \d+ s – .*\d\d:\d\d:\d\d 1 clone/);
  await box.run("pando rm -r /try /base");
  await tab.shows("Clones", /None/);
});

test("the clients can be sorted, filtered and grouped", async () => {
  await tab.go("Clients");
  await tab.page.getByLabel("Filter").fill("demo /CI/");
  await tab.page.getByRole("button", { name: "Client", exact: true }).click();
  await tab.shows("Clients", /Leases client.\d+ demo client in \/ci\/cache .*runner-2 .*runner-1 (?!.*client)/);
  await tab.page.getByRole("button", { name: /^Client/ }).click();
  await tab.shows("Clients", /runner-1 .*runner-2 .*cache/);
  await tab.page.getByLabel("Groups").selectOption("host");
  await tab.shows("Clients", /Leases 3 clients 127.0.0.1 – \d+ %/);
  await tab.screenshot("Clients-grouped");
  await tab.go("Members");
  await tab.shows("Mons", /mon.1 ?leader \S+ 127.0.0.1:\d+ \d/);
  await tab.shows("Hosts", /^(?=.* mon.1 .*mds.0 mds.1 mds.2 ).* host-2 ?up 127.0.0.1 osd.3 [\d.]+ MiB of [\d.]+ .iB/);
});

test("the page shows the slowest request of `pando slow`, with its longest wait", async () => {
  await tab.go("Clients");
  // The speed of the machine decides which request that is.
  await eventually(async () => {
    const [{ operation, rank, waits }] = await box.json("slow --since 5m -n 1");
    const [[longest]] = Object.entries(waits).sort(([, one], [, other]) => other - one);
    const row = await tab.page.locator('[aria-label^="Slowest requests"] tbody tr').first().innerText();
    assert.match(row, new RegExp(`^${operation}\\s.*at mds.${rank}.*${longest.replace("_micros", "")} \\d+ %`, "s"));
  });
});

/** Moves a subtree, and waits for the mark on its tile. The balancer may find nothing to move for minutes. */
function showMove() {
  const tile = tab.page.locator('[title^="/tools"]');
  return eventually(async () => {
    const lane = await tab.page.locator(".lane", { has: tile }).getAttribute("aria-label");
    await box.run(`pando subtree move /tools ${(Number(lane.at(-1)) + 1) % 3}`);
    await tile.locator(".news").waitFor({ timeout: 10_000 });
  });
}

test("each page has a light and a dark form", async () => {
  const background = () => tab.page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  for (const theme of ["light", "dark"]) {
    assert.equal((await background()) === light, theme === "light");
    for (const name of PAGES) {
      await tab.go(name);
      await (name === "Subtrees" ? showMove() : tab.page.locator("main").waitFor());
      await tab.screenshot(`${name}-${theme}`);
    }
    await tab.page.locator("#theme").click();
  }
});

test("hostile names stay text, and each page fits a phone", async () => {
  await box.run(`pando mkdir /${HOSTILE} /${"w".repeat(255)}; mkdir ${HOSTILE}`);
  await box.run(`pando subtree split /${HOSTILE}; pando subtree split /${"w".repeat(255)}`);
  // A move names the subtree in an event, unless that is at the rank already, or the move shares its event with others.
  await tab.go("Overview");
  let moves = 0;
  await eventually(async () => {
    await box.run(`pando subtree move /${HOSTILE} ${moves++ % 3}`);
    await eventually(async () => assert.ok((await tab.text()).includes(HOSTILE_AS_TEXT)), 5000);
  });
  box.start("hostile-mount", `pando mount / ${HOSTILE}`);
  await tab.page.setViewportSize({ width: 360, height: 740 });
  for (const name of PAGES) {
    await tab.go(name);
    // The description of a mount loses its control characters.
    const expected =
      { Storage: "osd.1", Members: "mon.1", Clients: HOSTILE_AS_TEXT.split("\\")[0] }[name] ?? HOSTILE_AS_TEXT;
    await eventually(async () => assert.ok((await tab.text()).includes(expected), await tab.text()));
    await tab.screenshot(`${name}-phone`);
    assert.equal(await tab.page.locator("main img").count(), 0);
    assert.equal(await tab.page.evaluate(() => document.documentElement.scrollWidth), 360, name);
  }
  await tab.page.setViewportSize(DESKTOP);
  const printed = await box.run("pando top; pando slow -n 1000; pando status");
  assert.ok(printed.includes(HOSTILE_AS_TEXT) && !printed.includes("\x1b"), printed);
  const targets = await (await fetch(`${url}targets`)).json();
  assert.equal(targets.length, 6);
  for (const address of [new URL(url).host, ...targets.flatMap((target) => target.targets)]) {
    assert.doesNotMatch(await box.run(`curl -sf ${address}/metrics`), /img|linux/);
  }
});

test("a foreign page can neither read nor change anything", async () => {
  const page = await browser.newPage();
  await page.goto("http://127.0.0.1:7180/");
  const outcomes = await page.evaluate(async (url) => {
    const pin = { method: "POST", body: '{"rank": 1}', headers: { "Content-Type": "application/json" } };
    const calls = [
      fetch(`${url}api/activity`),
      fetch(`${url}metrics`, { mode: "no-cors" }),
      fetch(`${url}api/subtrees/1/pin`, pin),
      fetch(`${url}api/subtrees/1/pin`, { ...pin, mode: "no-cors" }),
    ];
    await new Promise((onload) =>
      document.body.append(Object.assign(document.createElement("iframe"), { src: url, onload })),
    );
    return (await Promise.allSettled(calls)).map(({ status }) => status);
  }, url);
  assert.deepEqual(outcomes, Array(4).fill("rejected"));
  assert.equal(await page.frames()[1].locator(".brand").count(), 0);
  // The name of a foreign site may lead to this machine.
  assert.equal((await page.goto(`${url.replace("127.0.0.1", "foreign.test")}api/activity`)).status(), 403);
  await page.close();
  const pin = `curl -s -H 'Origin: http://127.0.0.1:7180' --json '{"rank": 1}' ${url}api/subtrees/1/pin`;
  assert.match(await box.run(pin), /page of another site/);
  const [{ subtrees }] = await box.json("top");
  assert.equal(subtrees.find(({ id }) => id === 1).pin, null);
});

test("without a connection, the page and `pando top` show no figures until it is back", async (t) => {
  const tmux = (line) => box.run(`tmux -S tmux ${line}`);
  const screenShows = (pattern) => eventually(async () => assert.match(await tmux("capture-pane -p"), pattern));
  await tmux(`new-session -d -x 80 -y 30 'pando top; echo "ended with $?"; stty -a; read'`);
  t.after(() => tmux("kill-server"));
  await screenShows(/^Healthy.*mds\.2.*osd\.3.*subtree\..*client\./s);
  await tab.go("Clients");
  box.signal("demo", "SIGSTOP");
  await tab.shows(null, /No connection The mon at .* does not answer/);
  assert.doesNotMatch(await tab.text(), /Healthy|client\./);
  await screenShows(/^The mons at .* give no figures(?!.*mds\.0)/s);
  box.signal("demo", "SIGCONT");
  await tab.shows("Clients", /demo client/);
  await screenShows(/mds\.2/);
  await tmux("send-keys q");
  await screenShows(/ended with 0.*\sicanon/s);
});

test("no script has failed, and nothing came from elsewhere", () => tab.close());
