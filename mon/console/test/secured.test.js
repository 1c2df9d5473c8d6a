// Tickets, certificates and all metrics, in a secured cluster.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { launch, PAGES, Tab } from "./support/browser.js";
import { checkLayout } from "./support/layout.js";
import { eventually, OUTPUT, ROOT, Sandbox } from "./support/processes.js";
import { finds, MONITORING, query, shipped, startPrometheus } from "./support/prometheus.js";

const URL = "https://127.0.0.1:7180/";
const MOUNT = "127.0.0.1:7190";
const MANUAL = readFileSync(join(ROOT, "docs/monitor.md"), "utf8");
const box = new Sandbox();
let browser;

const credential = (name) => `data/credentials/${name}.pem`;
const consoleOf = async (name) => (await box.json(`--credential ${credential(name)} console`))[0].url;
const bearer = (url) => `-H 'Authorization: Bearer ${url.split("#ticket=")[1]}'`;
const curl = (line) => box.run(`curl -s --cacert web.crt ${line}`);
const status = async (line) => Number(await curl(`-o /dev/null -w '%{http_code}' ${line}`));
const renewCertificate = () =>
  box.run(`umask 077
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=web -addext subjectAltName=IP:127.0.0.1 -keyout web.key -out web.crt
    cat web.crt web.key >web.pem`);

async function daemons() {
  const targets = JSON.parse(await curl(`--cert ${credential("prometheus")} ${URL}targets`));
  return ["127.0.0.1:7180", ...targets.flatMap((target) => target.targets)];
}

before(async () => {
  await renewCertificate();
  box.start("secured", "pando up --secure --data data --mds 2 --osds 1 --http-cert web.pem");
  Object.assign(box.env, { PANDO_MONS: "127.0.0.1", PANDO_CREDENTIAL: credential("admin.root") });
  await eventually(async () => assert.equal((await box.json("status"))[0].ranks_up, 2));
  for (const user of ["ci --rw", "screen --viewer", "prometheus --viewer"])
    await box.run(`pando user add ${user} --dir data/credentials`);
  await box.run("mkdir mount; echo x | pando put - /private-name");
  await box.run("pando mkdir /private-dir; pando quota set / --bytes 1G --files 1M; pando trash on /");
  await box.run("pando snapshot schedule / --every 1h --keep 1d");
  box.start("secured-mount", `pando mount -o credential=${credential("ci")},http=${MOUNT},http_cert=web.pem / mount`);
  await eventually(() => box.run("mountpoint mount"));
  await box.run("head -c 1M /dev/zero >mount/large; sync mount/large; pando cat /large >/dev/null; pando scrub start");
  // The job of the manual, and one for the mount.
  const job = /```yaml\n(.*?)```/s
    .exec(MANUAL)[1]
    .replaceAll("10.0.0.1", "127.0.0.1")
    .replaceAll("/etc/prometheus/pando.pem", credential("prometheus"));
  const mounts = {
    job_name: "mounts",
    scheme: "https",
    tls_config: { ca_file: "web.crt", cert_file: credential("prometheus"), key_file: credential("prometheus") },
    static_configs: [{ targets: [MOUNT], labels: { job: "pando" } }],
  };
  startPrometheus(box, (config) => `${config.split("scrape_configs")[0]}${job}  - ${JSON.stringify(mounts)}\n`);
  browser = await launch();
});

after(async () => {
  await browser?.close();
  await box.close();
});

test("only an administrator descends into the usage, and each visitor sees the users", async () => {
  const usage = `'${URL}api/usage?subtree=1&path='`;
  assert.equal(await status(`${bearer(await consoleOf("screen"))} ${usage}`), 403);
  assert.match(await curl(`${bearer(await consoleOf("admin.root"))} ${usage}`), /private-dir/);
  const tab = await Tab.open(browser, await consoleOf("screen"));
  await tab.go("Storage");
  await tab.shows("Usage", /Only an administrator/);
  await tab.go("Members");
  await tab.shows("Users", /ci ?client \/ ?read and write 1 \d+ \w+ 20\d\d in \d+ days .*screen ?viewer no files 0/);
  await checkLayout(tab, "Members-secured");
  await tab.close();
});

test("only an administrator sees the clones", async () => {
  await box.run("pando clone /private-dir /private-clone");
  assert.equal(await status(`${bearer(await consoleOf("screen"))} ${URL}api/clones`), 403);
  assert.match(await curl(`${bearer(await consoleOf("admin.root"))} ${URL}api/clones`), /private-clone/);
  await box.run("pando rm -r /private-clone /private-dir");
});

test("without a ticket, no page and no call has data", async () => {
  const tab = await Tab.open(browser, URL);
  for (const name of PAGES) {
    await tab.go(name);
    await tab.shows(
      null,
      /Not signed in This cluster needs a ticket: run pando console, and open the address that it prints.$/,
    );
  }
  await tab.screenshot("no-ticket");
  await tab.close();
  const changed = bearer((await consoleOf("screen")).replace("screen", "admin.root"));
  const changes = ["move", "pin"].map((action) => `subtrees/1/${action} --json '{"rank": 1}'`);
  for (const call of ["activity", "history", "decisions", "subtrees/1", ...changes]) {
    for (const proof of ["", changed, `--cert ${credential("admin.root")}`]) {
      assert.equal(await status(`${proof} ${URL}api/${call}`), 401, `${call} ${proof}`);
    }
  }
  await assert.rejects(consoleOf("ci"), /may not call OpenConsole/);
  assert.match(await curl("http://127.0.0.1:7180/api/activity"), /use https/);
});

test("an administrator signs in, changes something in the log, and signs out", async () => {
  const tab = await Tab.open(browser, await consoleOf("admin.root"));
  await tab.shows("Verdict", /^Healthy/);
  assert.equal(tab.page.url(), `${URL}#overview`);
  await tab.go("Subtrees");
  await tab.page.reload();
  await tab.page.locator(".tile").click();
  await tab.page.getByRole("button", { name: "Move to mds.1" }).click();
  await tab.shows("mds.1", /1 subtree/);
  const log = readFileSync(join(OUTPUT, "secured.log"), "utf8");
  assert.match(log, /admin.root.*MoveSubtree/);
  assert.doesNotMatch(log, /ticket=/);
  await tab.page.getByRole("button", { name: "Close" }).click();
  await tab.page.getByRole("button", { name: "Sign out" }).click();
  await tab.shows(null, /Not signed in/);
  await tab.close();
});

test("a viewer changes nothing, sees no names of files, and loses its ticket with its credential", async () => {
  const url = await consoleOf("screen");
  const tab = await Tab.open(browser, url);
  await tab.go("Clients");
  await tab.shows("Clients", /mount of \/ on \S+\/mount 127.0.0.1 ci/);
  await tab.go("Subtrees");
  await tab.page.locator(".tile").click();
  await tab.shows("Subtree", /An administrator can move and pin it.$/);
  for (const action of ["move", "pin"]) {
    assert.equal(await status(`${bearer(url)} --json '{"rank": 0}' ${URL}api/subtrees/1/${action}`), 403);
  }
  await eventually(async () =>
    assert.match(await box.run("echo x | pando put - /private-name; pando slow -n 999"), /private-name/),
  );
  assert.doesNotMatch(await box.run(`pando --credential ${credential("screen")} slow -n 999`), /private-name/);
  assert.match(await curl(`${bearer(url)} ${URL}api/history?slow_requests=999`), /^(?!.*private-name).*total_micros/);
  await box.run("pando user revoke screen");
  await tab.shows(null, /Not signed in .* was revoked/);
  await tab.close();
});

test("a page whose ticket expires hides its figures, until it gets another ticket", async () => {
  const tab = await Tab.open(browser, URL);
  // A ticket expires with its credential.
  await box.run("pando user add guest --viewer --dir data/credentials --valid-for 8s");
  const url = await consoleOf("guest");
  await tab.page.goto(url);
  await tab.shows("Verdict", /Ranks up 2 of 2/);
  await tab.shows(null, /Not signed in The ticket has expired, or is not valid: run pando console, and open/);
  assert.doesNotMatch(await tab.text(), /Ranks up|guest/);
  assert.equal(await status(`${bearer(url)} ${URL}api/activity`), 401);
  await tab.page.goto(await consoleOf("prometheus"));
  await tab.shows(null, /Ranks up 2 of 2.* prometheus Sign out/);
  await tab.close();
});

test("metrics need the certificate of a viewer", async () => {
  for (const page of [`${URL}targets`, ...(await daemons()).map((address) => `https://${address}/metrics`)]) {
    assert.equal(await status(page), 401, page);
    for (const [user, expected] of Object.entries({ screen: 401, ci: 403, prometheus: 200 })) {
      assert.equal(await status(`--cert ${credential(user)} ${page}`), expected, `${user} ${page}`);
    }
  }
  assert.equal(await status(`https://${MOUNT}/metrics`), 401);
  await assert.rejects(curl(`--cert web.pem ${URL}metrics`));
  await assert.rejects(box.run("mkdir open; pando mount -o http=0.0.0.0:7191 / open"), /need TLS/);
});

test("a viewer sees both ends of a mirror", async () => {
  await box.run("pando mkdir /from; pando mirror run /from pando://127.0.0.1/to --to-credential $PANDO_CREDENTIAL");
  const tab = await Tab.open(browser, await consoleOf("prometheus"));
  await tab.go("Storage");
  await tab.shows("Mirrors", /\/from ?\w{16} ?source ?\d+ \w+ old ?– ?current/);
  await tab.shows("Mirrors", /\/to ?\w{16} ?target ?\d+ \w+ old ?– ?current/);
  await tab.close();
});

test("promtool accepts the metrics and the rules, and the manual has each of them", async () => {
  await box.run(
    `promtool check config ${MONITORING}/prometheus.yml; promtool test rules ${ROOT}/mon/console/test/alerts.yml`,
  );
  for (const address of [...(await daemons()), MOUNT]) {
    await curl(
      `-f --cert ${credential("prometheus")} https://${address}/metrics | tee metrics | promtool check metrics`,
    );
    for (const [, name] of (await box.run("cat metrics")).matchAll(/^# TYPE pando_[a-z]+_(\w+)/gm)) {
      assert.ok(MANUAL.includes(`\`${name}\``) || MANUAL.includes(`\`${name}{`), name);
    }
  }
  for (const [, alert] of shipped("alerts.yml").matchAll(/alert: (\w+)/g))
    assert.ok(MANUAL.includes(`| \`${alert}\``), alert);
});

test("each query of the dashboard has a result, and each rule names existing metrics", async () => {
  await finds("count(up == 1) == 5");
  // The pools have their own metrics only if their disks differ.
  box.start(
    "ssd",
    `pando daemon osd --data-dir ssd --holds metadata --weight 0 --credential ${credential("osd.host-0")}`,
  );
  const { panels } = JSON.parse(shipped("grafana.json"));
  const expressions = panels.flatMap((panel) => panel.targets ?? []).map((target) => target.expr);
  assert.ok(expressions.length > 20);
  for (const expression of expressions)
    await finds(expression.replaceAll("$job", "pando").replaceAll("$__rate_interval", "1m"));
  for (const [name] of (shipped("alerts.yml") + shipped("grafana.json")).matchAll(/pando_\w+/g)) await finds(name);
});

test("the metrics, the commands and the console agree", async () => {
  for (const name of ["osd_written", "osd_read", "mount_written"]) await finds(`pando_${name}_bytes_total == 2 ^ 20`);
  const ticket = bearer(await consoleOf("prometheus"));
  await eventually(async () => {
    const [{ inodes }] = await box.json("cache 1");
    const [{ value }] = await query('pando_mds_cache_bytes{instance="mds.1", kind="inodes"}');
    const [top] = await box.json("top");
    const { activity } = JSON.parse(await curl(`${ticket} ${URL}api/activity`));
    assert.ok(inodes.bytes > 0);
    assert.deepEqual(
      [Number(value[1]), ...[top, activity].map(({ ranks }) => ranks[1].cache.inodes.bytes)],
      Array(3).fill(inodes.bytes),
    );
  });
});

test("a renewed certificate needs no restart, and a damaged one is not used", async () => {
  await renewCertificate();
  assert.equal(await status(URL), 200);
  await box.run("echo damaged >web.pem");
  assert.equal(await status(URL), 200);
});
