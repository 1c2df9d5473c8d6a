// The place in the map of the usage: its form in the address, and the listings that lead to it.
//
// A place is a list of names, each with percent escapes for its bytes. `#storage/datasets/speech` has two.

import { CallError, get } from "./api.js";

/** A listing ends the exclusive lease on its directory, so it is not fetched for each update. */
const LISTING_MILLIS = 5000;
const SLASH_HEX = "2f";

export function placeInAddress() {
  return location.hash.split("/").slice(1).filter(Boolean).map(unescapeName).map(escapeName);
}

export function addressOf(place) {
  return ["#storage", ...place].join("/");
}

/** Returns the place of a directory that the activity names by its path. */
export function placeOfTop({ name }) {
  const names = name.split("/").filter(Boolean);
  return names.map((part) => escapeName(new TextEncoder().encode(part)));
}

/** Returns the last name in the place of a directory from a listing. */
export function nameOfChild({ name_hex }) {
  return escapeName(name_hex.match(/../g).map((digits) => parseInt(digits, 16)));
}

/** Returns an escaped name as text, for a directory that no listing names. */
export function shownName(name) {
  return new TextDecoder().decode(Uint8Array.from(unescapeName(name)));
}

function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}

function escapeName(bytes) {
  const characters = Array.from(bytes, (byte) => String.fromCharCode(byte));
  return characters.map((it) => (/[\w.~-]/.test(it) ? it : `%${hex(it.charCodeAt(0)).toUpperCase()}`)).join("");
}

/** Returns the bytes of a name. They need not be UTF-8, so `decodeURIComponent` would refuse some. */
function unescapeName(name) {
  const bytesOf = (part) => (part.length === 3 ? parseInt(part.slice(1), 16) : [...new TextEncoder().encode(part)]);
  return name.match(/%[\da-f]{2}|./gisu).flatMap(bytesOf);
}

/** The directories from the top of a counted tree down to a place. */
export class Trail {
  /** Each has its `name`, its `place`, its `subtree`, and its `path` in that subtree in hexadecimal digits. */
  directories = [];

  /** Returns the directories down to a place, the last one with a fresh `listing`. There are none if it is not counted. */
  async follow(place, tops) {
    const top = tops.find((top) => placeOfTop(top).every((name, depth) => name === place[depth]));
    if (!top) return (this.directories = []);
    const directories = [this.reuse({ name: top.name, place: placeOfTop(top), subtree: top.subtree, path: "" })];
    for (const name of place.slice(directories[0].place.length)) {
      // Only the listing of the directory above says whether this one begins another subtree.
      const above = directories.at(-1);
      if (!above.listing) await list(above);
      directories.push(this.reuse(childOf(above, name)));
    }
    this.directories = directories;
    const last = directories.at(-1);
    if (!(Date.now() - last.listedAt < LISTING_MILLIS)) {
      await list(last);
      // A directory on the way may have been split off or merged, so the next update lists those above again.
      if (last.listing.failure) for (const above of directories.slice(0, -1)) delete above.listing;
    }
    return directories;
  }

  /** Returns the same directory of the previous trail, if there is one, because that has a listing. */
  reuse(directory) {
    const key = ({ place, subtree, path }) => `${addressOf(place)} ${subtree} ${path}`;
    return this.directories.find((known) => known.listing && key(known) === key(directory)) ?? directory;
  }
}

function childOf(above, name) {
  const child = above.listing.children?.find((child) => nameOfChild(child) === name);
  const path = [above.path, unescapeName(name).map(hex).join("")].filter(Boolean).join(SLASH_HEX);
  return {
    name: child?.name ?? shownName(name),
    place: [...above.place, name],
    subtree: child?.subtree || above.subtree,
    path: child?.subtree ? "" : path,
  };
}

/** Fetches the listing of a directory. Only the map fails if the directory is gone, or if a viewer may not list it. */
async function list(directory) {
  try {
    directory.listing = await get("usage", { subtree: directory.subtree, path: directory.path });
  } catch (error) {
    if (!(error instanceof CallError)) throw error;
    const failure = error.status === 403 ? "Only an administrator sees the directories in here" : error.message;
    directory.listing = { failure: `${failure}.` };
  }
  directory.listedAt = Date.now();
}
