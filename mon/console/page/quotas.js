// The quotas, trashes and expiry rules on the page Storage.

import { element } from "./dom.js";
import { bytes, count, percent, plural, roughTime } from "./format.js";
import { badge, bar, card, empty, table } from "./widgets.js";

/** `pando status` warns from this share on. */
export const NEARLY_REACHED = 0.9;

/** Returns the used part of the limit that is nearest. */
export function quotaShare({ quota, usage }) {
  if (!quota || !usage) return undefined;
  return Math.max(quota.bytes && usage.bytes / quota.bytes, quota.files && inodes(usage) / quota.files);
}

function inodes(usage) {
  return usage.files + usage.directories - 1;
}

export function colour(share) {
  if (share >= 1) return "red";
  return share >= NEARLY_REACHED ? "gold" : "green";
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
  ["Trash", "limit", trash],
  ["Held by snapshots", "limit", snapshots],
  ["Open without a name", "limit", unnamed],
];

export function quotasAndTrashes({ directories, omitted_directories }) {
  const rows = directories.filter(({ quota, trash_seconds, expiry }) => quota || trash_seconds > 0 || expiry);
  const none = "None. See `pando quota --help`, `pando trash --help` and `pando expiry --help`.";
  const omitted = `And up to ${plural(omitted_directories, "directory", "directories")} with less data: \`pando quota ls\` lists all quotas.`;
  return card(
    "Quotas and trashes",
    rows.length > 0 ? table(COLUMNS, rows) : empty(none),
    omitted_directories > 0 && empty(omitted),
  );
}
