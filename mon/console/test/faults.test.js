// The console and the alerts during faults. Each daemon is a process, with the default engine and timers.

import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, test } from "node:test";
import { launch, Tab } from "./support/browser.js";
import { eventually, Sandbox } from "./support/processes.js";
import { finds, fires, query, startPrometheus } from "./support/prometheus.js";

const MONS = [1, 2, 3];
const box = new Sandbox();
let browser;
let tab;
/** A mon that did not lead at the start. Its console has to ask the leader. */
let follower;

const monLine = (id) =>
  `pando daemon mon --id ${id} --listen 127.0.0.${id} --http 127.0.0.${id} --data-dir mon${id} ` +
  MONS.map((peer) => `--peer ${peer}=127.0.0.${peer}`).join(" ");
const startRank = (rank) => box.start(`mds.${rank}`, `pando daemon mds --rank ${rank} --http 127.0.0.1`);
const slowRequests = () => box.json("slow -n 1000");

before(async () => {
  box.env.PANDO_MONS = MONS.map((id) => `127.0.0.${id}`).join();
  await box.run("mkdir disk1 a b; truncate -s 1G image; mkfs.ext4 -q -m 0 image; mount -o loop,nobarrier image disk1");
  await box.run(`${monLine(1)} --bootstrap --replicas 3`);
  for (const id of MONS) box.start(`mon.${id}`, monLine(id));
  for (const id of [1, 2, 3]) {
    box.start(`osd.${id}`, `pando daemon osd --data-dir disk${id}/osd --host '<img/src=${id}>' --http 127.0.0.1`);
    await eventually(async () => assert.equal((await box.json("osd ls")).length, id));
  }
  startRank(0);
  await box.run("for dir in /one /two /three /four; do pando mkdir $dir; pando subtree split $dir; done");
  [1, 2].forEach(startRank);
  startPrometheus(box, (config) => config.replace('"127.0.0.1:7180"', MONS.map((id) => `"127.0.0.${id}:7180"`).join()));
  const [{ leader }] = await box.json("status");
  follower = MONS.findLast((id) => id !== leader);
  browser = await launch();
});

after(async () => {
  await browser?.close();
  await box.close();
});

beforeEach(async () => {
  tab = await Tab.open(browser, `http://127.0.0.${follower}:7180/`);
  await tab.shows("Verdict", /^Healthy .* Ranks up 3 of 3/);
});

afterEach(() => tab.close());

test("a healthy cluster fires no critical alert", async () => {
  await finds("count(up == 1) == 9");
  await eventually(async () => assert.deepEqual(await query('max_over_time(ALERTS{severity="critical"}[3s])'), []));
});

test("an administrator moves and pins a subtree, whose tile travels and shows the pause", async () => {
  const click = (name) => tab.page.getByRole("button", { name }).click();
  await tab.go("Subtrees");
  await click("one");
  await tab.shows("Subtree", /is at mds.0. It was split off/);
  const travel = tab.page.waitForFunction(
    () => document.querySelector('[aria-label="mds.1"] .tile')?.getAnimations()[0],
  );
  await click("Move to mds.1");
  await travel;
  await tab.shows("mds.1", /one .*[\d.]+ m?s pause/);
  await click("Pin to mds.2");
  await tab.shows("mds.2", /pinned \/one/);
  await tab.shows("Subtree", /is at mds.2. It is pinned to mds.2/);
  await click("Move to mds.0");
  await tab.shows("Subtree", /is pinned to mds.2, itself or by a subtree above it/);
  await tab.screenshot("move");
  await click("Unpin");
  await tab.shows("mds.2", /^(?!.*pinned).*one/);
  await finds("sum(pando_mds_move_pause_seconds_count) == 2");
});

test("a dead rank is named, and its tiles spread over the others", async (t) => {
  await tab.go("Subtrees");
  await box.run("pando subtree move /one 0");
  await tab.shows("mds.0", /5 subtrees/);
  await box.kill("mds.0");
  t.after(() => startRank(0));
  await tab.shows("mds.0", /^mds.0 down 0 subtrees$/);
  await tab.shows("mds.1", /taken over/);
  await tab.shows("mds.2", /taken over/);
  await tab.screenshot("dead-rank");
  await tab.go("Overview");
  await tab.shows("Verdict", /Not healthy .* mds.0 \(last at .*\) is down: its subtrees were taken over: start its/);
  assert.doesNotMatch(await tab.text("Verdict"), /rank rm/);
  await tab.shows("Events", /5 subtrees were taken over from mds.0/);
  await tab.shows("Last problems", /mds.0 .* is down/);
  await fires("PandoDaemonDown", 'daemon="mds.0"');
});

test("a hanging disk is named", async (t) => {
  box.start("writer", "while sleep 0.1; do echo x | pando put - /file; done");
  t.after(() => box.kill("writer"));
  await box.run("fsfreeze --freeze disk1");
  t.after(() => box.run("fsfreeze --unfreeze disk1"));
  await tab.shows("Verdict", /the disk of osd.1 .* completes nothing: check that disk/);
  await tab.screenshot("hanging-disk");
  await tab.go("Storage");
  await tab.shows("OSDs", /osd.1 ?hanging .* none for \d+ s/);
  await fires("PandoDiskHangs");
});

test("a mount that blocks another one is named, also afterwards", async (t) => {
  for (const dir of ["a", "b"]) {
    box.start(`mount-${dir}`, `pando mount /two ${dir}`);
    await eventually(() => box.run(`mountpoint ${dir}`));
  }
  t.after(() => box.run("pando umount a; pando umount b"));
  await tab.go("Clients");
  await box.run("echo x >a/file; sync a/file");
  // A lease stays exclusive only while its holder writes.
  const holder = await eventually(async () => {
    await box.run("touch a/file");
    const text = await tab.text("Clients");
    return /client.(\d+) mount of \/two on \S+\/a [^c]* 1 exclusive/.exec(text)?.[1] ?? assert.fail(text);
  });
  box.signal("mount-a", "SIGSTOP");
  const reading = box.run("cat b/file");
  try {
    await tab.shows(
      "Who waits for whom",
      /on \S+\/b, host 127.0.0.1\) client.\d+ \(mount of \/two on \S+\/a, .* has a lease in \/two/,
    );
    await tab.shows("Clients", new RegExp(`client.${holder} ?blocks 1 client .*waits for client.${holder}`));
    assert.match(await box.run("pando slow"), /^Now: .* on \S+\/b, .* has waited .* on \S+\/a, /);
    await tab.screenshot("blocking-mount");
  } finally {
    box.signal("mount-a", "SIGCONT");
  }
  assert.equal(await reading, "x\n");
  const hasWaited = ({ lease_holder, waits }) => lease_holder === Number(holder) && waits.recall_micros >= 250_000;
  await eventually(async () => assert.ok((await slowRequests()).some(hasWaited)));
  await finds("sum(pando_mds_recalls_total) > 0");
});

test("a flooding client is named, and the move of its subtree has a predicted and a realized gain", async (t) => {
  await box.run("pando balancer manual; pando subtree move / 1");
  const phases = `create${",stat".repeat(5000)}`;
  box.start(
    "flood",
    `loadgen small-files --target pando:$PANDO_MONS --clients 1 --files 4000 --batch 1000 --phases ${phases}`,
  );
  t.after(() => box.kill("flood"));
  const [, client] = await tab.shows(
    null,
    /(client.\d+) \([^)]*\) sends \d+ % of the requests of mds.1, which is \d+ % busy/,
  );
  await tab.screenshot("flood");
  await tab.go("Clients");
  await tab.shows("Clients", new RegExp(`Leases ${client} .*? (9\\d|100) % [\\d,]{5}`));
  await box.run("pando subtree pin / 0");
  await tab.go("Subtrees");
  await tab.shows(
    "Decisions of the balancer",
    /\/ → mds.0[^%]* mds.1 \d+ % [\d,]+ ops\/s in all \d+ % \d+ % [\d,]+ ops\/s in all/,
  );
  await tab.screenshot("gain");
  assert.match(await box.run("pando balancer log"), /gain: mds.1 was \d+ % busy; predicted \d+ %, realized \d+ %/);
  await box.run("pando subtree unpin /");
  // A short pause may fall between two batches of the client.
  await eventually(async () => {
    await box.run("pando subtree move / 1; pando subtree move / 0");
    assert.notDeepEqual(await query('pando_mds_wait_seconds_total{cause="move"} > 0'), []);
  });
});

test("a scrub shows the time that is left", async () => {
  await box.run(
    "pando setting set scrub_bytes_per_second 1M; head -c 40M /dev/urandom | pando put - /large; pando scrub start",
  );
  await tab.shows("Work under way", /Scrub about \d+ \w+ left \d+ of \d+ placement groups/);
  await tab.shows("Events", /The scrub is under way/);
  await tab.screenshot("scrub");
});

test("a full disk is named", async (t) => {
  await box.run("fallocate --length $(($(df --output=avail disk1 | tail -1) - 20000))K disk1/other");
  t.after(() => box.run("rm disk1/other"));
  await tab.shows("Verdict", /osd.1 is full and takes deletes only: add OSDs/);
  await tab.go("Storage");
  await tab.shows("OSDs", /osd.1 ?full <img\/src=1> 9\d % .* full now/);
  await tab.screenshot("full-disk");
  await fires("PandoDiskFull", 'instance="osd.1"');
  await fires("PandoDiskNearlyFull", 'instance="osd.1"');
  await fires("PandoPoolFillsUp");
  await fires("PandoNotHealthy");
});

test("the history outlasts the leader, and without a quorum the page shows only the cause", async () => {
  const [{ leader }] = await box.json("status");
  const [first, second] = MONS.filter((id) => id !== follower).sort((id) => (id === leader ? -1 : 1));
  await box.kill(`mon.${first}`);
  await tab.shows("Verdict", new RegExp(`Mon ${first} at .* does not answer`));
  await tab.shows("Events", /5 subtrees were taken over from mds.0/);
  assert.ok((await slowRequests()).some(({ lease_holder }) => lease_holder > 0));

  await box.kill(`mon.${second}`);
  await tab.shows(null, /No quorum Mon \d gets no answer from mon \d .* and mon \d .* 2 of its 3 mons/);
  assert.doesNotMatch(await tab.text(), /Ranks up|Requests/);
  await tab.screenshot("no-quorum");
  assert.equal(await box.run("pando console"), `http://127.0.0.${follower}:7180/\n`);
  await fires("PandoNoQuorum");
  await fires("PandoMetricsMissing");
  box.start(`mon.${second}`, monLine(second));
  await tab.page.reload();
  await tab.shows("Events", /5 subtrees were taken over from mds.0/);
});
