// A lane for each rank, with a tile for each of its subtrees. A subtree keeps its element, so that its tile can travel.

import { element, patch, render } from "./dom.js";
import { count, latency, permille, plural } from "./format.js";
import { badge, bar } from "./widgets.js";

/** The least load of each further size, as a share of the busiest subtree's. The style sheet has the areas. */
const SIZE_SHARES = [0.1, 0.3, 0.6];
/** A tile keeps its size until its load leaves the range by this factor. */
const SIZE_INERTIA = 1.25;
/** A few operations in an idle cluster do not make a large tile. */
const MIN_FULL_LOAD = 20;
/** Further subtrees of a lane are dots. */
const MAX_NAMED_TILES = 24;
const MAX_TRAVELLING_TILES = 200;
const TRAVEL_MILLIS = 900;
const SHIFT_MILLIS = 400;
/** The time for which a tile shows its arrival. */
const ARRIVAL_MILLIS = 8000;

export class Lanes {
  root = element("div.lanes");
  lanes = new Map();
  tiles = new Map();

  /** Shows the subtrees, which come busiest first. */
  update(ranks, subtrees, selected) {
    const fullLoad = Math.max(subtrees[0]?.ops_per_s ?? 0, MIN_FULL_LOAD);
    this.tiles = new Map(subtrees.map((subtree) => [subtree.id, this.tiles.get(subtree.id) ?? new Tile(subtree)]));
    const tiles = [...this.tiles.values()];
    for (const subtree of subtrees) this.tiles.get(subtree.id).follow(subtree, fullLoad);

    const travelling = tiles.filter((tile) => tile.hasJustMoved).slice(0, MAX_TRAVELLING_TILES);
    const watched = [...new Set([...travelling, ...tiles.filter((tile) => tile.isNamed)])];
    const before = this.measure(watched);

    this.lanes = new Map(ranks.map(({ rank }) => [rank, this.lanes.get(rank) ?? new Lane(rank)]));
    setChildren(this.root, [...this.lanes.values()]);
    const byRank = Map.groupBy(tiles, (tile) => tile.subtree.rank);
    for (const rank of ranks) this.lanes.get(rank.rank).update(rank, byRank.get(rank.rank) ?? [], selected);

    if (matchMedia("(prefers-reduced-motion)").matches) return;
    const after = this.measure(watched);
    for (const [index, tile] of watched.entries()) tile.animate(before[index], after[index]);
  }

  /** Returns the places of tiles within the lanes, whatever their animations show. */
  measure(tiles) {
    return tiles.map(({ root }) => ({
      x: root.offsetLeft,
      y: root.offsetTop,
      width: root.offsetWidth,
      height: root.offsetHeight,
    }));
  }
}

class Lane {
  header = element("header");
  named = element("div.tiles");
  dots = element("div.dots");

  constructor(rank) {
    this.root = element("section.card.lane", { "aria-label": `mds.${rank}` }, this.header, this.named, this.dots);
  }

  update(rank, tiles, selected) {
    const { busy_permille, traffic } = rank;
    this.root.classList.toggle("down", !rank.is_up);
    render(
      this.header,
      element(
        "div.spread",
        element("h2", `mds.${rank.rank}`, rank.is_draining && badge("warning", "draining")),
        rank.is_up ? `${permille(busy_permille)} busy` : badge("bad", "down"),
      ),
      bar([busy_permille >= 700 ? "gold" : "green", busy_permille / 1000]),
      element(
        "div.spread",
        element("small", plural(rank.subtrees, "subtree")),
        traffic &&
          element("small", `${count(traffic.requests_per_s)} requests/s · p99 ${latency(traffic.p99_seconds)}`),
      ),
    );
    const byInterest = tiles.toSorted((one, other) => other.interest(selected) - one.interest(selected));
    for (const [place, tile] of byInterest.entries())
      tile.draw(place < MAX_NAMED_TILES, selected, busy_permille !== null);
    // The order does not depend on small changes of the load, so the tiles stay where they are.
    tiles.sort((one, other) => other.size - one.size || one.subtree.id - other.subtree.id);
    setChildren(
      this.named,
      tiles.filter((tile) => tile.isNamed),
    );
    setChildren(
      this.dots,
      tiles.filter((tile) => !tile.isNamed),
    );
  }
}

class Tile {
  root = element("button");
  size = 0;
  arrivedAt = -Infinity;

  constructor(subtree) {
    this.subtree = subtree;
  }

  follow(subtree, fullLoad) {
    this.hasJustMoved = subtree.rank !== this.subtree.rank;
    if (this.hasJustMoved) this.arrivedAt = Date.now();
    this.subtree = subtree;
    // The new owner needs some reports to know the load.
    if (Date.now() - this.arrivedAt < 2 * TRAVEL_MILLIS) return;
    const sizeAt = (factor) => SIZE_SHARES.filter((share) => factor * subtree.ops_per_s >= share * fullLoad).length;
    this.size = Math.min(Math.max(this.size, sizeAt(1 / SIZE_INERTIA)), sizeAt(SIZE_INERTIA));
  }

  /** Returns the text about a move that is under way, or has just ended. */
  news() {
    const { moving_to, pause_micros, taken_from } = this.subtree;
    if (moving_to !== null) return `to mds.${moving_to}`;
    if (taken_from !== null) return "taken over";
    if (Date.now() - this.arrivedAt > ARRIVAL_MILLIS) return null;
    if (pause_micros !== null) return `${latency(pause_micros / 1e6)} pause`;
    return "moved";
  }

  /** Returns a number that is higher for the tiles that need a name more. */
  interest(selected) {
    if (this.subtree.id === selected) return 100;
    return (this.news() ? 2 : 0) + 4 * this.size + Math.sign(this.subtree.ops_per_s) + (this.isNamed ? 0.5 : 0);
  }

  draw(isNamed, selected, hasLoad) {
    const { id, path, ops_per_s, pin } = this.subtree;
    const news = this.news();
    const load = hasLoad ? `${count(ops_per_s)} ops/s` : "no report";
    const classes = [
      isNamed ? "tile" : "dot",
      `size-${this.size}`,
      ops_per_s ? "" : "idle",
      news ? "moved" : "",
      id === selected ? "selected" : "",
    ].join(".");
    this.isNamed = isNamed;
    // Thousands of idle tiles stay the same.
    const look = [classes, path, load, news, pin].join();
    if (look === this.look) return;
    this.look = look;
    const slash = path.lastIndexOf("/");
    const cut = slash > 0 ? slash + 1 : 0;
    const content = isNamed && [
      element("span.parent", [pin !== null && "pinned", path.slice(0, cut)].filter(Boolean).join(" · ")),
      element("b", path.slice(cut)),
      element("span.load", news && this.size === 0 ? null : load, news && element("span.news", news)),
    ];
    const attributes = { "data-subtree": id, title: `${path}\n${load}`, tabindex: isNamed ? 0 : -1 };
    patch(this.root, element(`button.${classes}`, attributes, content));
  }

  animate(before, after) {
    if (JSON.stringify(before) === JSON.stringify(after) || !before.width || !after.width) return;
    const translate = `${before.x - after.x}px ${before.y - after.y}px`;
    const scale = `${before.width / after.width} ${before.height / after.height}`;
    const timing = { duration: this.hasJustMoved ? TRAVEL_MILLIS : SHIFT_MILLIS, easing: "ease-in-out" };
    this.root.animate({ translate: [translate, "0 0"], scale: [scale, "1"] }, timing);
  }
}

/** Gives a container the roots of these parts. A root that stays is not touched, and keeps the focus. */
function setChildren(container, parts) {
  const wanted = new Set(parts.map((part) => part.root));
  for (const child of [...container.children]) {
    if (!wanted.has(child)) child.remove();
  }
  let next = container.firstChild;
  for (const root of wanted) {
    if (root === next) next = next.nextSibling;
    else container.insertBefore(root, next);
  }
}
