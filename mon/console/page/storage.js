// The page Storage: pools, the usage of directories, mirrors, clones, the disks of the OSDs, and the caches of the ranks.

import { CloneList } from "./clones.js";
import { element, render } from "./dom.js";
import { byteRate, bytes, count, latency, percent, roughTime, timeUntilFull } from "./format.js";
import { mirrors } from "./mirrors.js";
import { quotasAndTrashes } from "./quotas.js";
import { UsageMap } from "./usage.js";
import { badge, bar, card, empty, figure, legend, table } from "./widgets.js";

const TONES = { up: "good", draining: "warning", full: "bad", hanging: "bad", down: "bad" };
const KINDS = { inodes: "blue", names: "violet", bodies: "green" };
/** `pando status` warns from this share on. */
const NEARLY_FULL = 0.85;

const OSD_COLUMNS = [
  [
    "OSD",
    "wide",
    (osd) => [element("b", `osd.${osd.id}`), badge(TONES[osd.state], osd.state), element("small", place(osd))],
  ],
  ["Disk", "wide", fill],
  ["Full in", "number", (osd) => (osd.used_bytes === null ? "–" : timeUntilFull(osd))],
  ["Commit, median", "number", (osd) => latency(osd.traffic?.p50_seconds)],
  ["Commit, p99", "number", slowCommits],
  ["Requests/s", "number", (osd) => count(osd.traffic?.requests_per_s)],
  ["Objects read", "number", (osd) => byteRate(osd.traffic?.read_bytes_per_s)],
  ["Objects written", "number", (osd) => byteRate(osd.traffic?.written_bytes_per_s)],
];

export class StoragePage {
  selection = {};
  clones = new CloneList();
  space = element("section.card.figures", { "aria-label": "Space" });
  rest = element("div.stack");

  constructor(refresh) {
    this.usage = new UsageMap(refresh);
    this.root = element("div.stack", this.space, this.usage.root, this.rest);
  }

  load(activity) {
    this.clones.refresh();
    return this.usage.load(activity);
  }

  update({ activity }, usage) {
    const osds = activity.osds.toSorted((one, other) => (one.state === "up") - (other.state === "up"));
    const space = [
      figure("Stored", bytes(activity.used_bytes), `with all copies${savings(activity)}`),
      figure("Room for files", bytes(activity.writable_bytes), "until the first disk is full"),
      activity.pools.map((pool) => figure(`Pool ${pool.name}`, outlook(pool), `at the present rate${room(pool)}`)),
    ];
    render(this.space, space);
    this.usage.update(activity, usage);
    render(
      this.rest,
      quotasAndTrashes(activity),
      mirrors(activity),
      this.clones.card(),
      card("OSDs", osds.length > 0 ? table(OSD_COLUMNS, osds) : empty("No OSD has registered: start a `pando-osd`.")),
      element(
        "div.columns",
        activity.ranks.map((rank) => card(`Cache of mds.${rank.rank}`, cache(rank))),
      ),
    );
  }
}

function place({ host, holds }) {
  return holds === "metadata" || holds === "data" ? `${host}, holds ${holds}` : host;
}

function savings({ saved_bytes }) {
  return saved_bytes > 0 ? `; compression saves ${bytes(saved_bytes)}` : "";
}

function room({ writable_bytes }) {
  return writable_bytes === null ? "" : `; takes ${bytes(writable_bytes)} more`;
}

function outlook(pool) {
  return pool.seconds_until_full > 0 ? `full in ${timeUntilFull(pool)}` : timeUntilFull(pool);
}

function fill({ used_bytes, total_bytes, writable_bytes, state }) {
  if (used_bytes === null) return element("small", `${bytes(total_bytes)}, no report`);
  const share = used_bytes / total_bytes;
  const colour = share >= NEARLY_FULL ? "gold" : "green";
  return [
    bar([state === "full" ? "red" : colour, share]),
    element("small", `${percent(share)} of ${bytes(total_bytes)}, takes ${bytes(writable_bytes)} more`),
  ];
}

function slowCommits(osd) {
  if (osd.state !== "hanging") return latency(osd.traffic?.p99_seconds);
  return badge("bad", `none for ${roughTime(osd.disk_wait_millis / 1000)}`);
}

function cache({ cache, is_up }) {
  if (!cache) return empty(is_up ? "The rank has not reported its cache." : "The rank is down.");
  const kinds = Object.entries(KINDS).map(([name, colour]) => ({ name, colour, ...cache[name] }));
  const sum = (key) => kinds.reduce((total, kind) => total + kind[key], 0);
  const hitRate = ({ lookups, misses }) =>
    lookups ? `${(100 * Math.max(1 - misses / lookups, 0)).toFixed(1)} %` : "–";
  const columns = [
    ["Kind", "wide", (kind) => legend(kind.colour, kind.name)],
    ["Memory", "number", (kind) => bytes(kind.bytes)],
    ["Records", "number", (kind) => count(kind.records)],
    ["Hits since start", "number", hitRate],
  ];
  const saved = Math.max(...kinds.map((kind) => kind.misses_saved_by_next_mib));
  const gain =
    saved > 0
      ? `1 MiB more would have saved ${count(saved)} of ${count(sum("misses"))} misses since the start of the rank.`
      : `1 MiB more would have saved none of the ${count(sum("misses"))} misses.`;
  return [
    bar(...kinds.map((kind) => [kind.colour, kind.bytes / cache.budget_bytes])),
    element("small", `${bytes(sum("bytes"))} of ${bytes(cache.budget_bytes)}`),
    table(columns, kinds),
    element("p.muted", sum("evictions") === 0 ? "Everything fits: more memory would not help." : gain),
  ];
}
