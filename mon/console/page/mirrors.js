// The ends of mirrors, on the page Storage.

import { element } from "./dom.js";
import { roughTime } from "./format.js";
import { card, table } from "./widgets.js";

/** Returns the card, or nothing in a cluster without a mirror. */
export function mirrors({ mirrors, at_millis }) {
  if (mirrors.length === 0) return [];
  const age = ({ state_millis }) =>
    state_millis ? `${roughTime(Math.max(0, at_millis - state_millis) / 1000)} old` : "of unknown age";
  const columns = [
    ["Directory", "wide", (mirror) => element("b", mirror.path)],
    ["Mirror", "wide", (mirror) => mirror.id],
    ["Role", "number", (mirror) => mirror.role],
    ["Last complete state", "number", (mirror) => (mirror.has_state ? age(mirror) : "none yet")],
    ["Round", "number", (mirror) => (mirror.is_in_round ? "unfinished" : "–")],
    ["Condition", "number", (mirror) => (mirror.is_failing ? element("b", mirror.condition) : mirror.condition)],
  ];
  return card("Mirrors", table(columns, mirrors));
}
