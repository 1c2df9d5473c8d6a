// The newest clones, on the page Storage.

import { get } from "./api.js";
import { element } from "./dom.js";
import { clock, plural, roughTime } from "./format.js";
import { card, empty, failure, table } from "./widgets.js";

/** The list reads all shards, so it is not fetched for each update. */
const LISTING_MILLIS = 5000;
const NANOS_PER_MILLI = 1e6;

function end({ ends, session }) {
  if (session) return `with client.${session}`;
  return ends ? clock(ends / NANOS_PER_MILLI) : "never";
}

const COLUMNS = [
  ["Clone", "wide", (clone) => element("b", clone.path)],
  ["Source", "wide", (clone) => clone.source || "–"],
  ["Age", "number", (clone) => roughTime(Math.max(0, Date.now() - clone.created / NANOS_PER_MILLI) / 1000)],
  ["Creator", "number", (clone) => clone.creator || "–"],
  ["Expires", "number", end],
];

export class CloneList {
  listing = { count: 0, clones: [] };
  listedAt = 0;

  /** Begins the next fetch, if that is due. The page does not wait for it, because a rank may be away. */
  refresh() {
    if (Date.now() - this.listedAt < LISTING_MILLIS) return;
    this.listedAt = Date.now();
    get("clones").then(
      (listing) => (this.listing = listing),
      (error) => (this.listing = { cause: error.status === 403 ? "only an administrator sees them" : error.message }),
    );
  }

  card() {
    const { count, clones, cause } = this.listing;
    if (cause) return card("Clones", failure(cause));
    if (count === 0) return card("Clones", empty("None. See `pando run --help`."));
    const all = `${plural(count, "clone")}. \`pando clone --list\` shows all, with their own bytes.`;
    return card("Clones", table(COLUMNS, clones), empty(all));
  }
}
