// Checks of the layout of a page.

import assert from "node:assert/strict";
import { DESKTOP } from "./browser.js";

/** A phone, the narrowest window whose tables have columns, and a notebook. A wider window adds little but margins. */
const WIDTHS = [360, 860, 1280];

/** Asserts that the present page is readable at each width, and takes a screenshot of each. */
export async function checkLayout(tab, name) {
  const faults = [];
  for (const width of WIDTHS) {
    await tab.page.setViewportSize({ width, height: DESKTOP.height });
    await tab.screenshot(`${name}-${width}`);
    faults.push(...(await tab.page.evaluate(findFaults)).map((fault) => `at ${width} px, ${fault}`));
  }
  await tab.page.setViewportSize(DESKTOP);
  assert.deepEqual(faults, []);
}

/** Runs in the page. Returns the words that are broken across lines, leave their card, or cover each other. */
function findFaults() {
  // A longer word, such as a path or the number of an inode, may be broken.
  const MAX_WHOLE_WORD = 12;
  const TOLERANCE_PIXELS = 2;
  const faults = [];
  if (!document.querySelector("main").checkVisibility()) faults.push("the page has no figures");
  if (document.documentElement.scrollWidth > innerWidth) faults.push("the page scrolls sideways");

  const words = [];
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const node = texts.currentNode;
    // Tiles cut their texts off on purpose.
    if (!node.parentElement.checkVisibility() || node.parentElement.closest(".tile, .area")) continue;
    // The hidden part of this list lies over other words.
    const isScrolled = Boolean(node.parentElement.closest(".events"));
    const card = (node.parentElement.closest(".card") ?? document.body).getBoundingClientRect();
    for (const { 0: word, index } of node.data.matchAll(/\S+/g)) {
      const range = new Range();
      range.setStart(node, index);
      range.setEnd(node, index + word.length);
      const boxes = [...range.getClientRects()];
      const mayBreak = word.length > MAX_WHOLE_WORD || word.includes("-");
      if (!mayBreak && new Set(boxes.map(({ top }) => top)).size > 1) faults.push(`${word} is broken`);
      if (boxes.some(({ left, right }) => left < card.left || right > card.right)) faults.push(`${word} sticks out`);
      if (!isScrolled) words.push(...boxes.map((box) => ({ word, box })));
    }
  }

  const overlap = (one, other, start, end) => Math.min(one[end], other[end]) - Math.max(one[start], other[start]);
  for (const [index, { word, box }] of words.entries()) {
    const isCovered = (other) =>
      overlap(box, other.box, "left", "right") > TOLERANCE_PIXELS &&
      overlap(box, other.box, "top", "bottom") > box.height / 2;
    const covered = words.slice(index + 1).find(isCovered);
    if (covered) faults.push(`${word} covers ${covered.word}`);
  }
  return faults;
}
