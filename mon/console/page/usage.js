// The usage of directories on the page Storage: a map into which one can descend, and the quotas and trashes.

import { CallError, get } from "./api.js";
import { element, render } from "./dom.js";
import { bytes, count, percent, plural, roughTime } from "./format.js";
import { treemap } from "./treemap.js";
import { badge, bar, card, empty, sentence, table } from "./widgets.js";

/** A listing ends the exclusive lease on its directory, so it is not fetched for each update. */
const LISTING_MILLIS = 5000;
/** `pando status` warns from this share on. */
const NEARLY_REACHED = 0.9;
const MAP_HEIGHT = 340;
const MAX_ROWS = 8;
/** A smaller tile has no text. */
const MIN_LABELLED = { width: 64, height: 42 };
const SLASH = "2f";

const MEASURES = {
  Size: { of: (usage) => usage.bytes, text: bytes },
  Files: { of: (usage) => usage.files, text: (files) => plural(files, "file") },
};

export class UsageMap {
  /** The directories into which the user has descended. Each has its name, a subtree, and a path in that subtree. */
  trail = [];
  measure = "Size";
  /** The directories that the buttons lead to. */
  children = [];
  root = element("section.card.usage", { "aria-label": "Usage" });

  constructor(refresh) {
    this.root.onclick = (event) => {
      const { child, depth, measure } = event.target.closest("button")?.dataset ?? {};
      if (child) this.descend(this.children[child]);
      else if (depth) this.trail.length = Number(depth);
      else if (measure) this.measure = measure;
      else return;
      refresh();
    };
  }

  descend({ name, subtree, name_hex }) {
    const above = this.trail.at(-1);
    const path = subtree ? "" : [above.path, name_hex].filter(Boolean).join(SLASH);
    this.trail.push({ name, subtree: subtree || above.subtree, path });
    this.children = [];
  }

  /** Returns the listing of the present directory, or nothing above all counted directories. */
  async load({ directories }) {
    const tops = directories.filter((directory) => directory.is_top);
    if (this.trail.length === 0 && tops.length === 1) this.descend(tops[0]);
    const place = this.trail.at(-1);
    if (!place) return undefined;
    if (!(Date.now() - place.listedAt < LISTING_MILLIS)) {
      place.listing = await get("usage", { subtree: place.subtree, path: place.path }).catch(describeFailure);
      place.listedAt = Date.now();
    }
    return place.listing;
  }

  update({ directories }, listing) {
    const tops = directories.filter((directory) => directory.is_top);
    if (tops.length === 0) {
      this.trail = [];
      const text = "No directory is counted. `pando du --track DIR` counts one, and so does a quota.";
      return render(this.root, element("h2", "Usage"), empty(text));
    }
    const { of } = MEASURES[this.measure];
    const children = listing?.children ?? (listing ? [] : tops);
    this.children = children.filter(({ usage }) => usage).toSorted((one, other) => of(other.usage) - of(one.usage));
    const choice = (name) =>
      element("button", { "data-measure": name, "aria-pressed": `${name === this.measure}` }, name);
    render(
      this.root,
      element(
        "div.toolbar",
        element("h2", "Usage"),
        this.crumbs(tops.length > 1),
        element("div.choice", Object.keys(MEASURES).map(choice)),
      ),
      listing?.failure ? empty(listing.failure) : this.content(listing?.usage),
      listing?.usage?.is_complete === false && empty("Some directories are not counted yet."),
    );
  }

  crumbs(hasSeveralTops) {
    const names = ["All", ...this.trail.map(({ name }) => name)];
    const crumb = (name, depth) =>
      element("button", { "data-depth": `${depth}`, disabled: depth === names.length - 1 && "" }, name);
    return element("div.crumbs", names.map(crumb).slice(hasSeveralTops ? 0 : 1));
  }

  /** Returns the map and the list of the children. The rest of the directory's `usage` is a part of its own. */
  content(usage) {
    const { of, text } = MEASURES[this.measure];
    const parts = this.children.map((child, index) => ({ ...child, index, size: of(child.usage) }));
    const listed = parts.reduce((total, { size }) => total + size, 0);
    const total = Math.max(usage ? of(usage) : 0, listed);
    if (total === 0) return empty("There are no files.");
    parts.push({ name: parts.length > 0 ? "Other files" : "Files", size: total - listed });
    const shown = parts.filter(({ size }) => size > 0).toSorted((one, other) => other.size - one.size);
    const width = this.root.querySelector(".treemap")?.clientWidth || this.root.clientWidth * 0.6 || MAP_HEIGHT;
    const rectangles = treemap(
      shown.map(({ size }) => size),
      width,
      MAP_HEIGHT,
    );
    const tiles = shown.map((part, at) => tile(part, rectangles[at], width, text(part.size)));
    return element(
      "div.parts",
      element("div.treemap", { style: `height: ${MAP_HEIGHT}px` }, tiles),
      element(
        "div.largest",
        element("div.spread", element("strong", text(total)), usage && element("small", summary(usage))),
        shown.slice(0, MAX_ROWS).map((part) => row(part, total, text(part.size))),
      ),
    );
  }
}

/** Only the map fails if a directory is gone, or if a viewer may not list it. */
function describeFailure(error) {
  if (!(error instanceof CallError)) throw error;
  return {
    failure: error.status === 403 ? "Only an administrator sees the directories in here." : `${error.message}.`,
  };
}

function summary({ files, directories }) {
  return `${plural(files, "file")} in ${count(directories)} ${directories === 1 ? "directory" : "directories"}`;
}

/** Returns the used part of the limit that is nearest. */
function quotaShare({ quota, usage }) {
  if (!quota || !usage) return undefined;
  return Math.max(quota.bytes && usage.bytes / quota.bytes, quota.files && inodes(usage) / quota.files);
}

function inodes(usage) {
  return usage.files + usage.directories - 1;
}

function colour(share) {
  if (share >= 1) return "red";
  return share >= NEARLY_REACHED ? "gold" : "green";
}

function part(selector, { index }, attributes, ...content) {
  if (index === undefined) return element(`div.${selector}.grey`, attributes, content);
  return element(`button.${selector}`, { ...attributes, "data-child": `${index}` }, content);
}

function tile(directory, { x, y, width, height }, mapWidth, size) {
  const share = quotaShare(directory);
  const place = [x / mapWidth, y / MAP_HEIGHT, width / mapWidth, height / MAP_HEIGHT].map(
    (it) => `${(100 * it).toFixed(2)}%`,
  );
  const style = `left: ${place[0]}; top: ${place[1]}; width: ${place[2]}; height: ${place[3]}`;
  const hasRoom = width >= MIN_LABELLED.width && height >= MIN_LABELLED.height;
  const detail = share === undefined ? size : `${size} · ${percent(share)} of its quota`;
  const label = hasRoom && [element("b", directory.name), element("small", detail)];
  return part(
    `area.${colour(share)}`,
    directory,
    { style, title: `${directory.name}: ${detail}`, tabindex: -1 },
    label,
  );
}

function row(directory, total, size) {
  const share = quotaShare(directory);
  const name = element(
    "span",
    element("b", directory.name),
    share !== undefined && badge(share >= NEARLY_REACHED ? "warning" : "", `quota ${percent(share)}`),
    directory.trash_seconds > 0 && badge("", "trash"),
    Boolean(directory.expiry) && badge("", "expiry"),
  );
  const tone = directory.index === undefined ? "grey" : "green";
  return part(
    "entry",
    directory,
    {},
    element("span.spread", name, element("span.number", size)),
    bar([tone, directory.size / total]),
  );
}

function limit(used, most, text) {
  if (!most) return text(used);
  if (used === undefined) return element("small", `at most ${text(most)}, no report`);
  return [
    bar([colour(used / most), used / most]),
    element("small", `${text(used)} of ${text(most)}, ${percent(used / most)}`),
  ];
}

function trash({ trash_seconds, trash_bytes, trash_entries }) {
  if (trash_seconds === 0) return "–";
  return [
    bytes(trash_bytes),
    element("small", `${plural(trash_entries, "name")}, kept for ${roughTime(trash_seconds)}`),
  ];
}

function snapshots({ snapshots, snapshot_bytes, keeping_clones, quota }) {
  if (snapshots === 0 && !quota?.snapshot_bytes && !quota?.snapshots) return "–";
  const most = quota?.snapshots ? ` of ${count(quota.snapshots)}` : "";
  const keepers = keeping_clones.length > 0 ? `; removed ones are kept by ${keeping_clones.join(", ")}` : "";
  return [
    limit(snapshot_bytes, quota?.snapshot_bytes, bytes),
    element("small", `${plural(snapshots, "snapshot")}${most}${keepers}`),
  ].flat();
}

function unnamed({ usage, quota }) {
  if (!usage?.unnamed_bytes && !quota?.unnamed_bytes) return "–";
  return limit(usage?.unnamed_bytes, quota?.unnamed_bytes, bytes);
}

function nameAndRule(directory) {
  return [
    element("b", directory.name),
    quotaShare(directory) >= 1 && badge("bad", "quota reached"),
    Boolean(directory.expiry) && element("small", `Files expire: ${directory.expiry}`),
  ];
}

const COLUMNS = [
  ["Directory", "wide", nameAndRule],
  ["Size", "limit", ({ usage, quota }) => limit(usage?.bytes, quota?.bytes, bytes)],
  [
    "Files and directories",
    "limit",
    ({ usage, quota }) => limit(usage ? inodes(usage) : undefined, quota?.files, count),
  ],
  ["Trash", "number", trash],
  ["Held by snapshots", "limit", snapshots],
  ["Open without a name", "limit", unnamed],
];

export function quotasAndTrashes(directories) {
  const rows = directories.filter(({ quota, trash_seconds, expiry }) => quota || trash_seconds > 0 || expiry);
  const none = "None. See `pando quota --help`, `pando trash --help` and `pando expiry --help`.";
  return card("Quotas and trashes", rows.length > 0 ? table(COLUMNS, rows) : element("p.empty", sentence(none)));
}
