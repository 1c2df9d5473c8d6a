// Parts that several pages use. A tone is `good`, `warning`, `bad`, or empty.

import { element } from "./dom.js";

export function card(title, ...content) {
  return element("section.card", { "aria-label": title }, element("h2", title), content);
}

export function badge(tone, text) {
  return element(`span.badge.${tone}`, text);
}

/** Returns a note in the page's own words. See `withCommands`. */
export function empty(text) {
  return element("p.empty", withCommands(text));
}

/** Returns a note with a text that may contain names. */
export function failure(text) {
  return element("p.empty", sentence(text));
}

/** Returns a text of the mons as the beginning of a sentence. */
export function sentence(text) {
  return text.replace(/^[a-z]+(?= )/, (word) => word[0].toUpperCase() + word.slice(1));
}

/**
 * Styles the commands in a text, which stand in backticks. The text must not contain a path or another name that a user
 * has chosen, because a name with backticks would look like a recommended command. Most texts of the mons may have one.
 */
export function withCommands(text) {
  return text.split(/`(pando[^`]*)`/).map((part, index) => (index % 2 ? element("code", part) : part));
}

/** Returns a bar of parts, each with a class for its colour, and with its share of the whole. */
export function bar(...parts) {
  const width = (share) => `width: ${(Math.min(share || 0, 1) * 100).toFixed(1)}%`;
  return element(
    "span.bar",
    parts.map(([colour, share]) => element(`i.${colour}`, { style: width(share) })),
  );
}

export function legend(colour, ...text) {
  return element("span.legend", element(`i.${colour}`), text);
}

export function figure(label, value, detail) {
  return element(
    "div.figure",
    element("span.muted", label),
    element("strong", value),
    detail && element("small", detail),
  );
}

/**
 * Returns a table. Each column is a heading, a class, and the function that makes a cell from a row. With an `order`,
 * which names a heading and a direction, the headings are buttons.
 */
export function table(columns, rows, order) {
  const head = ([heading, kind]) =>
    element(
      `th.${kind}`,
      { "aria-sort": order?.heading === heading && order.direction },
      order ? element("button", { "data-sort": heading }, heading) : heading,
    );
  const cells = (row) =>
    columns.map(([heading, kind, cell]) => element(`td.${kind}`, { "data-heading": heading }, cell(row)));
  return element(
    "table",
    element("thead", element("tr", columns.map(head))),
    element(
      "tbody",
      rows.map((row) => element("tr", cells(row))),
    ),
  );
}
