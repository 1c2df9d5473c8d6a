// The pages of a quiet cluster, whose directories and figures the tests choose.

import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, test } from "node:test";
import { launch, PAGES, Tab } from "./support/browser.js";
import { checkLayout } from "./support/layout.js";
import { eventually, Sandbox } from "./support/processes.js";

const URL = "http://127.0.0.1:7180/";
const box = new Sandbox();
let browser;
let tab;

const put = (size, path) => box.run(`head -c ${size} /dev/urandom | pando put - ${path}`);
const click = (name) => tab.page.getByRole("button", { name }).click();
const descend = (name) => tab.page.locator("button.entry", { hasText: name }).click();

before(async () => {
  box.env.PANDO_MONS = "127.0.0.1";
  box.start("views", "pando up --data data --mds 2 --osds 2");
  await eventually(async () => assert.equal((await box.json("status"))[0].ranks_up, 2));
  await box.run("pando balancer manual; pando mkdir /large /projects /tools; pando quota set /projects --bytes 1G");
  await Promise.all([put("15M", "/large/file"), put("5M", "/projects/file"), box.run("pando subtree split /tools")]);
  browser = await launch();
});

after(async () => {
  await browser?.close();
  await box.close();
});

beforeEach(async () => {
  tab = await Tab.open(browser, URL);
});

afterEach(() => tab.close());

test("Overview has the used space and the number of copies", async () => {
  await tab.shows("Verdict", /Space 4\d.\d MiB of [\d.]+ [GT]iB used with all copies Copies 2 /);
});

test("the map of the usage has a tile for all that is not counted, also after --untrack", async () => {
  const area = (name) =>
    tab.page.locator(".area", { hasText: name }).evaluate((tile) => tile.offsetWidth * tile.offsetHeight);
  await tab.go("Storage");
  await tab.shows("Usage", /Not counted about 1\d.\d MiB \/projects ?quota 0 % 5.0 MiB/);
  assert.ok((await area("Not counted")) > 2 * (await area("/projects")));
  await tab.screenshot("Storage-not-counted");
  await box.run("pando du --track /");
  await tab.shows("Usage", /^(?!.*Not counted).* large 15.0 MiB projects/);
  await descend("large");
  await tab.shows("Usage", /Files 15.0 MiB$/);
  await box.run("pando du --untrack /");
  await tab.shows("Usage", /\/large is not counted.* Not counted about 1\d.\d MiB/);
});

test("the address has the place in the map, and the list counts the rows that it omits", async () => {
  const odd = String.raw`/projects/$'a #%?\xff'`;
  await box.run(`pando mkdir ${odd} ${odd}/inner ${odd}/inner/{1..110}; pando subtree split ${odd}`);
  await put("1K", `${odd}/inner/110/file`);
  // The page keeps a listing for 5 s, so the totals should be there before the first one.
  await eventually(async () => assert.match(await box.run("pando du --fast -b /projects"), /\b5243904\b/));
  await tab.go("Storage");
  await descend("/projects");
  await descend("a #%?");
  await descend("inner");
  const inner = /All ?\/projects ?a #%\?\\xff ?inner .* 110 1.0 KiB .* And 102 more rows/;
  await tab.shows("Usage", inner);
  assert.equal(tab.page.url(), `${URL}#storage/projects/a%20%23%25%3F%FF/inner`);
  await tab.page.reload();
  await tab.shows("Usage", inner);
  await tab.page.goBack();
  await tab.shows("Usage", /xff Size .* inner 1.0 KiB$/);
  await tab.page.goto(`${URL}#storage/projects/%gone`);
  await tab.shows("Usage", /\/projects ?%gone Size Files (No such|There is no)/);
});

test("a name with backticks does not look like a command", async () => {
  const name = "/x `pando osd rm 1`";
  await box.run(`pando mkdir '${name}' '${name}/inner'; pando quota set '${name}' --files 1`);
  await tab.shows("Events", new RegExp(`${name} was split off`));
  await tab.shows(null, new RegExp(`The quota of ${name} is reached`));
  assert.equal(await tab.page.locator("code", { hasText: "osd rm" }).count(), 0);
  await box.run(`pando subtree split '${name}/inner'`);
  await tab.go("Subtrees");
  await click("inner");
  await tab.shows("Subtree", new RegExp(`split off from ${name},`));
});

test("the panel of a subtree and `subtree explain` have the present reason", async () => {
  const explains = async (reason) => {
    await tab.shows("Subtree", new RegExp(`${reason}\\. Ops/s`, "i"));
    assert.equal((await box.json("subtree explain /tools"))[0].why, reason);
  };
  await tab.go("Subtrees");
  await click("tools");
  await click("Move to mds.1");
  await explains("it was moved there by hand");
  await click("Pin to mds.0");
  await explains("it is pinned to mds.0");
  await click("Unpin");
  await explains("a pin moved it there from mds.1, and was removed since");
});

test("Escape closes the panel after a move, and returns to the tile", async () => {
  await tab.go("Subtrees");
  await click("projects 0 ops/s");
  await click("Move to mds.1");
  await tab.shows("Subtree", /is at mds.1/);
  await tab.page.keyboard.press("Escape");
  await tab.page.locator(".details").waitFor({ state: "hidden" });
  assert.match(await tab.page.locator(":focus").getAttribute("title"), /^\/projects\n/);
});

test("each page is readable at each width", async (t) => {
  const team = "/projects/a-team-with-a-long-name/and-its-cache-of-build-results";
  await box.run(`pando mkdir -p ${team}
    pando quota set ${team} --bytes 500G --files 5M --snapshots 20 --snapshot-bytes 100G --unnamed-bytes 10G
    pando expiry set ${team} --age 7d --size 400G --yes
    pando trash on /projects
    pando clone --keep 2h /large /large-clone
    pando mkdir /mirrored
    pando mirror run /mirrored pando://127.0.0.1/mirror
    mkdir mount`);
  box.start("views-mount", "pando mount /projects mount");
  const content = {
    Overview: /Events \d/,
    Subtrees: /Decisions of the balancer Decision/,
    Storage: /Files expire.* Mirrors .*large-clone/,
    Clients: /mount of \/projects/,
    Members: /Hosts Host /,
  };
  for (const name of PAGES) {
    await t.test(name, async () => {
      await tab.go(name);
      await tab.shows(null, content[name]);
      await checkLayout(tab, name);
    });
  }
});
