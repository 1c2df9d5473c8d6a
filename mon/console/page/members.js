// The page Members: mons, hosts, versions and users, with the ends of their credentials.

import { get } from "./api.js";
import { element, render } from "./dom.js";
import { bytes, count, percent, plural, roughTime } from "./format.js";
import { badge, bar, card, empty, figure, table } from "./widgets.js";

const TONES = { leader: "good", up: "good", degraded: "warning", draining: "warning", absent: "bad", down: "bad" };
const DATE = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });
/** So many daemons of one host are named. Those that are down come first. */
const MAX_NAMED = 24;

export class MembersPage {
  selection = {};
  root = element("div.stack");

  load() {
    return get("members");
  }

  update({ activity }, { daemons, hosts, users, feature_level, is_secured }) {
    const ends = ["Credential expires", "number", ({ credential }) => end(credential, activity.at_millis / 1000)];
    const withEnds = (columns) => (is_secured ? [...columns, ends] : columns);
    const mons = daemons.filter(({ name }) => name.startsWith("mon."));
    const byName = new Map(daemons.map((daemon) => [daemon.name, daemon]));
    const hostRows = hosts.map((host) => withDaemons(host, byName));
    const hostsUp = hosts.filter(({ state }) => state !== "down").length;
    const figures = [
      figure("Mons up", `${mons.filter(isUp).length} of ${mons.length}`, `${Math.floor(mons.length / 2) + 1} needed`),
      figure("Hosts up", `${hostsUp} of ${hosts.length}`, plural(daemons.length, "daemon")),
      figure("Version", versions(daemons), `feature level ${feature_level}`),
      figure(
        "Credentials",
        is_secured ? "required" : "none",
        is_secured ? plural(users.length, "user") : "open to all who reach it",
      ),
    ];
    render(
      this.root,
      element("section.card.figures", { "aria-label": "Members" }, figures),
      card("Mons", table(withEnds(MON_COLUMNS), mons)),
      card("Hosts", table(withEnds(HOST_COLUMNS), hostRows)),
      card(
        "Users",
        users.length > 0 ? table(withEnds(USER_COLUMNS), users) : empty("There are none. See `pando secure --help`."),
        is_secured &&
          users.some(({ credential }) => !credential) &&
          empty("A credential's expiry date is known only while its user has a session."),
      ),
    );
  }
}

const MON_COLUMNS = [
  ["Mon", "wide", (mon) => [element("b", mon.name), badge(TONES[mon.state], mon.state)]],
  ["Host", "wide", (mon) => mon.host],
  ["Address", "wide", (mon) => mon.address],
  ["Version", "", (mon) => mon.version ?? "–"],
];

const HOST_COLUMNS = [
  [
    "Host",
    "wide",
    (host) => [element("b", host.name), badge(TONES[host.state] ?? "", host.state), element("small", host.address)],
  ],
  ["Daemons", "wide", names],
  ["Data", "limit", space],
  ["Version", "", (host) => versions(host.daemons)],
];

const USER_COLUMNS = [
  ["User", "wide", (user) => [element("b", user.name), badge("", user.role)]],
  ["Rights", "wide", rights],
  ["Sessions", "number", (user) => count(user.sessions)],
];

function isUp({ state }) {
  return TONES[state] === "good";
}

/** Replaces the names of a host's daemons by the daemons, and adds the credential that expires first. */
function withDaemons(host, byName) {
  const daemons = host.daemons.map((name) => byName.get(name)).filter(Boolean);
  const credentials = daemons.map(({ credential }) => credential).filter(Boolean);
  return { ...host, daemons, credential: credentials.sort((one, other) => one.expires - other.expires)[0] };
}

function versions(daemons) {
  const known = new Set(daemons.map(({ version }) => version).filter(Boolean));
  return [...known].sort((one, other) => one.localeCompare(other, "en", { numeric: true })).join(", ") || "–";
}

function space({ held_bytes, total_bytes }) {
  if (!total_bytes) return "–";
  const share = held_bytes / total_bytes;
  return [bar(["green", share]), element("small", `${bytes(held_bytes)} of ${bytes(total_bytes)}, ${percent(share)}`)];
}

function names({ daemons }) {
  const sorted = daemons.toSorted((one, other) => isUp(one) - isUp(other));
  const named = sorted
    .slice(0, MAX_NAMED)
    .map((it) => (isUp(it) ? badge("", it.name) : badge("bad", `${it.name} ${it.state}`)));
  return element("span.controls", named, sorted.length > MAX_NAMED && `and ${sorted.length - MAX_NAMED} more`);
}

function rights({ role, rights }) {
  if (role !== "client") return role === "viewer" ? "no files" : "everything";
  if (rights.length === 0) return "none";
  return rights.map(([path, writes]) => element("div", path, badge("", writes ? "read and write" : "read")));
}

function end(credential, now) {
  if (!credential) return "–";
  const { expires, due } = credential;
  const left = expires > now ? `in ${roughTime(expires - now)}` : "has expired";
  const warning = due <= now && badge(expires > now ? "warning" : "bad", left);
  return [DATE.format(expires * 1000), element("small", warning || left)];
}
