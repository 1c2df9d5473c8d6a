// The page Subtrees: the lanes of the ranks, and the decisions of the balancer.

import { get } from "./api.js";
import { Details } from "./details.js";
import { element, render } from "./dom.js";
import { clock, count, permille, plural } from "./format.js";
import { Lanes } from "./lanes.js";
import { card, empty, sentence, table, withCommands } from "./widgets.js";

const MAX_SUBTREES = 16384;
const MAX_NAMED_MOVES = 3;
const SINGLE_RANK = "Subtrees move when there is a second rank: start another `pando-mds`, or try `pando up --demo`.";

export class SubtreesPage {
  selection = { subtrees: MAX_SUBTREES };
  lanes = new Lanes();
  summary = element("p.muted");
  filter = element("input", { type: "search", placeholder: "Filter by path", "aria-label": "Filter by path" });
  balancer = element("div");

  constructor(refresh) {
    this.details = new Details(refresh);
    const toolbar = element("div.toolbar", this.summary, this.filter);
    this.root = element("div.stack", toolbar, this.lanes.root, this.balancer, this.details.root);
    this.filter.oninput = () => this.drawLanes();
    this.lanes.root.onclick = ({ target }) => {
      const tile = target.closest("[data-subtree]");
      if (tile) this.details.select(Number(tile.dataset.subtree));
    };
  }

  escape() {
    this.details.close();
  }

  load() {
    return Promise.all([get("decisions"), this.details.load()]);
  }

  update(answer, [decisions, explanation]) {
    this.activity = answer.activity;
    this.drawLanes();
    this.details.update(answer, explanation);
    const list = decisions.length > 0 ? table(this.decisionColumns(), decisions) : empty("No decision yet.");
    render(this.balancer, card("Decisions of the balancer", list));
  }

  drawLanes() {
    const { ranks, subtrees } = this.activity;
    const wanted = this.filter.value.trim().toLowerCase();
    const shown = subtrees.filter(({ path }) => path.toLowerCase().includes(wanted));
    this.lanes.update(ranks, shown, this.details.selected);
    render(
      this.summary,
      element(
        "b",
        wanted && `${count(shown.length)} of `,
        `${plural(subtrees.length, "subtree")} on ${plural(ranks.length, "rank")}. `,
      ),
      ranks.length > 1 ? "A larger tile has more load. Select one to see why it is there." : withCommands(SINGLE_RANK),
    );
  }

  decisionColumns() {
    const operations = (rate) => Number.isFinite(rate) && element("small", `${count(rate)} ops/s in all`);
    return [
      ["Decision", "wide", (decision) => [sentence(decision.reason), this.changes(decision)]],
      ["Since", "number", (decision) => clock(decision.at / 1e6)],
      ["Relieves", "number", ({ gain }) => (gain ? `mds.${gain.rank}` : "–")],
      [
        "Busy before",
        "number",
        ({ gain }) => [permille(gain?.busy_before_permille), operations(gain?.ops_per_s_before)],
      ],
      ["Predicted", "number", ({ gain }) => permille(gain?.busy_predicted_permille)],
      [
        "Realized",
        "number",
        ({ gain }) => [permille(gain?.busy_realized_permille), operations(gain?.ops_per_s_realized)],
      ],
    ];
  }

  changes({ moves, deals, merges, paths }) {
    const path = (id) => paths[id] ?? `subtree.${id}`;
    const parts = moves.slice(0, MAX_NAMED_MOVES).map(({ subtree, to }) => `${path(subtree)} → mds.${to}`);
    if (moves.length > MAX_NAMED_MOVES) parts.push(plural(moves.length - MAX_NAMED_MOVES, "more move"));
    for (const { subtree, shares, pieces } of deals) {
      for (const { rank, permille: share } of shares) {
        const paths = pieces.filter((piece) => piece.rank === rank).map((piece) => piece.path);
        const named = paths.slice(0, MAX_NAMED_MOVES);
        if (paths.length > named.length) named.push(`${paths.length - named.length} more`);
        const list = named.length > 0 ? ` (${named.join(", ")})` : "";
        parts.push(`${permille(share)} of ${path(subtree)} → mds.${rank}${list}`);
      }
    }
    if (merges.length > 0) parts.push(plural(merges.length, "merge"));
    return element("small", parts.join(", "));
  }
}
