// The usage of directories on the page Storage: a map into which one can descend.

import { element, render } from "./dom.js";
import { bytes, percent, plural } from "./format.js";
import { colour, NEARLY_REACHED, quotaShare } from "./quotas.js";
import { treemap } from "./treemap.js";
import { addressOf, nameOfChild, placeInAddress, placeOfTop, shownName, Trail } from "./usage_place.js";
import { badge, bar, empty, failure } from "./widgets.js";

const MAP_HEIGHT = 340;
const MAX_ROWS = 8;
/** A smaller tile has no text. */
const MIN_LABELLED = { width: 64, height: 42 };
/** The tile of the uncounted directories has at least this area, relative to the others, so that it has a label. */
const MIN_UNCOUNTED_RATIO = 0.2;
const HOW_TO_COUNT = "`pando du --track DIR` counts a directory, and so does a quota.";

const MEASURES = {
  Size: { key: "bytes", text: bytes },
  Files: { key: "files", text: (files) => plural(files, "file") },
};

/**
 * The map shows parts. Each has a `name`, a `size` for its area, and a `label` for that size. A directory also has its
 * `place`, and the fields of the mons. `rows` is the number of directories in a part that stands for several.
 */
export class UsageMap {
  trail = new Trail();
  measure = "Size";
  root = element("section.card.usage", { "aria-label": "Usage" });

  constructor(refresh) {
    this.root.onclick = (event) => {
      const { address, measure } = event.target.closest("button")?.dataset ?? {};
      if (address) location.hash = address;
      if (measure) {
        this.measure = measure;
        refresh();
      }
    };
  }

  async load({ directories }) {
    const place = placeInAddress();
    const tops = directories.filter((directory) => directory.is_top);
    const trail = await this.trail.follow(place, tops);
    return { place, tops, trail, listing: trail.at(-1)?.listing };
  }

  update(activity, { place, tops, trail, listing }) {
    const choice = (name) =>
      element("button", { "data-measure": name, "aria-pressed": `${name === this.measure}` }, name);
    render(
      this.root,
      element(
        "div.toolbar",
        element("h2", "Usage"),
        crumbs(trail),
        element("div.choice", Object.keys(MEASURES).map(choice)),
      ),
      listing ? this.directory(trail.at(-1).place, listing) : this.cluster(activity, tops, place),
    );
  }

  /** Returns the content for a counted directory. */
  directory(place, listing) {
    if (listing.failure) return failure(listing.failure);
    // The listing may be newer than the activity.
    if (!listing.usage) return empty(`This directory is not counted. ${HOW_TO_COUNT}`);
    const { key, text } = MEASURES[this.measure];
    const { usage, children, omitted_children } = listing;
    const parts = this.partsOf(children, (child) => [...place, nameOfChild(child)]);
    if (omitted_children > 0) {
      const size = listing[`omitted_${key}`];
      parts.push({ name: directories(omitted_children, "smaller "), size, label: text(size), rows: omitted_children });
    }
    const rest = usage[key] - sizeOf(parts);
    if (rest > 0) parts.push({ name: parts.length > 0 ? "Other files" : "Files", size: rest, label: text(rest) });
    const summary = `${plural(usage.files, "file")} in ${directories(usage.directories)}`;
    const none = usage.files > 0 ? `${plural(usage.files, "file")}, without any bytes.` : "There are no files.";
    return [
      sizeOf(parts) > 0 ? this.map(parts, text(sizeOf(parts)), summary) : usage.is_complete && empty(none),
      !usage.is_complete && empty("Some directories are not counted yet."),
    ];
  }

  /** Returns the content while `/` is not counted: the counted directories, and one part for everything else. */
  cluster(activity, tops, place) {
    const { key, text } = MEASURES[this.measure];
    const parts = this.partsOf(tops, placeOfTop);
    const counted = sizeOf(parts);
    const estimate = key === "bytes" ? estimateUncounted(activity, counted) : 0;
    const size = Math.max(estimate, counted * MIN_UNCOUNTED_RATIO, 1);
    parts.push({ name: "Not counted", size, label: estimate > 0 ? `about ${text(estimate)}` : "", isUncounted: true });
    const unreported = tops.filter(({ usage }) => !usage).length;
    return [
      place.length > 0 && failure(`/${place.map(shownName).join("/")} is not counted.`),
      this.map(parts, text(counted), tops.length > 0 ? `counted in ${directories(tops.length)}` : "counted"),
      unreported > 0 && empty(`The ranks have not reported the usage of ${directories(unreported, "counted ")}.`),
      empty(
        estimate > 0
          ? `The size that is not counted is estimated from the disks, with snapshots and metadata. ${HOW_TO_COUNT}`
          : HOW_TO_COUNT,
      ),
    ];
  }

  partsOf(children, placeOf) {
    const { key, text } = MEASURES[this.measure];
    return children
      .filter(({ usage }) => usage)
      .map((child) => ({ ...child, place: placeOf(child), size: child.usage[key], label: text(child.usage[key]) }));
  }

  /** Returns the map, and the list of its largest parts. */
  map(parts, heading, summary) {
    const sorted = parts.toSorted((one, other) => other.size - one.size);
    const shown = sorted.filter(({ size }) => size > 0);
    const width = this.root.querySelector(".treemap")?.clientWidth || this.root.clientWidth * 0.6 || MAP_HEIGHT;
    const rectangles = treemap(
      shown.map(({ size }) => size),
      width,
      MAP_HEIGHT,
    );
    const tiles = shown.map((part, at) => tile(part, rectangles[at], width));
    const listed = sorted.filter(({ rows }) => !rows).slice(0, MAX_ROWS);
    const omitted = sorted.filter((part) => !listed.includes(part));
    const omittedRows = omitted.reduce((sum, { rows }) => sum + (rows ?? 1), 0);
    const total = sizeOf(parts);
    return element(
      "div.parts",
      element("div.treemap", { style: `height: ${MAP_HEIGHT}px` }, tiles),
      element(
        "div.largest",
        element("div.spread", element("strong", heading), element("small", summary)),
        listed.map((part) => row(part, total)),
        omittedRows > 0 && element("small", `And ${plural(omittedRows, "more row")}.`),
      ),
    );
  }
}

/** Returns the bytes of one copy on the disks that the counted directories do not explain; 0 for a bucket. */
function estimateUncounted({ used_bytes, saved_bytes, copies }, counted) {
  return copies > 0 ? Math.max((used_bytes + saved_bytes) / copies - counted, 0) : 0;
}

function sizeOf(parts) {
  return parts.reduce((total, { size }) => total + size, 0);
}

function directories(number, adjective = "") {
  return plural(number, `${adjective}directory`, `${adjective}directories`);
}

function crumbs(trail) {
  const steps = trail[0]?.place.length === 0 ? trail : [{ name: "All", place: [] }, ...trail];
  const crumb = ({ name, place }, depth) =>
    element("button", { "data-address": addressOf(place), disabled: depth === steps.length - 1 && "" }, name);
  return element("div.crumbs", steps.map(crumb));
}

function part(selector, { place, isUncounted }, attributes, ...content) {
  if (!place) return element(`div.${selector}.grey.${isUncounted ? "uncounted" : ""}`, attributes, content);
  return element(`button.${selector}`, { ...attributes, "data-address": addressOf(place) }, content);
}

function tile(directory, { x, y, width, height }, mapWidth) {
  const share = quotaShare(directory);
  const place = [x / mapWidth, y / MAP_HEIGHT, width / mapWidth, height / MAP_HEIGHT].map(
    (it) => `${(100 * it).toFixed(2)}%`,
  );
  const style = `left: ${place[0]}; top: ${place[1]}; width: ${place[2]}; height: ${place[3]}`;
  const hasRoom = width >= MIN_LABELLED.width && height >= MIN_LABELLED.height;
  const detail = share === undefined ? directory.label : `${directory.label} · ${percent(share)} of its quota`;
  const label = hasRoom && [element("b", directory.name), element("small", detail)];
  return part(
    `area.${colour(share)}`,
    directory,
    { style, title: [directory.name, detail].filter(Boolean).join(": "), tabindex: -1 },
    label,
  );
}

function row(directory, total) {
  const share = quotaShare(directory);
  const name = element(
    "span",
    element("b", directory.name),
    share !== undefined && badge(share >= NEARLY_REACHED ? "warning" : "", `quota ${percent(share)}`),
    directory.trash_seconds > 0 && badge("", "trash"),
    Boolean(directory.expiry) && badge("", "expiry"),
  );
  const tone = directory.place ? "green" : "grey";
  return part(
    "entry",
    directory,
    {},
    element("span.spread", name, element("span.number", directory.label || "–")),
    bar([tone, directory.size / total]),
  );
}
