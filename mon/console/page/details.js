// The panel of one subtree: why it is at its rank, and the buttons that move and pin it.

import { get, post } from "./api.js";
import { element, render } from "./dom.js";
import { count, latency, permille } from "./format.js";
import { empty, figure, sentence } from "./widgets.js";

export class Details {
  root = element("aside.card.details", { hidden: "", tabindex: -1, "aria-label": "Subtree" });
  /** The number of the subtree, or null. */
  selected = null;
  /** The cause for which the last button has failed. */
  refusal = null;

  constructor(refresh) {
    this.refresh = refresh;
    this.root.onclick = ({ target }) => {
      const { action, rank } = target.dataset;
      if (action === "close") this.close();
      else if (action) this.change(action, rank === undefined ? null : Number(rank));
    };
  }

  select(id) {
    this.selected = id;
    this.refusal = null;
    // The buttons of the previous subtree must not act on this one.
    this.root.hidden = true;
    this.refresh();
  }

  /** Hides the panel, and returns the focus to the subtree's tile. */
  close() {
    if (this.selected === null) return;
    document.querySelector(`[data-subtree="${this.selected}"]`)?.focus({ preventScroll: true });
    this.select(null);
  }

  async change(action, rank) {
    this.refusal = null;
    // The change disables or removes the pressed button, which would lose the focus.
    this.root.focus();
    try {
      await post(`subtrees/${this.selected}/${action}`, { rank });
    } catch (error) {
      this.refusal = error.message;
    }
    this.refresh();
  }

  async load() {
    if (this.selected === null) return null;
    try {
      return await get(`subtrees/${this.selected}`);
    } catch (error) {
      // The subtree was merged.
      if (error.status === 404) return null;
      throw error;
    }
  }

  update({ activity, may_change }, explanation) {
    const subtree = activity.subtrees.find(({ id }) => id === this.selected);
    const wasHidden = this.root.hidden;
    this.root.hidden = !subtree || !explanation;
    if (this.root.hidden) return;
    const { id, path, rank, pin, pause_micros } = subtree;
    const pinned = explanation.has_own_pin ? "It" : "A subtree above it";
    render(
      this.root,
      element("div.spread", element("h2", path), element("button", { "data-action": "close" }, "Close")),
      element("p", element("b", `subtree.${id} is at mds.${rank}. `), sentence(`${explanation.why}.`)),
      // A pin to the present rank is the explanation.
      pin !== null && pin !== rank && element("p", `${pinned} is pinned to mds.${pin}.`),
      element(
        "div.figures",
        figure("Ops/s", count(subtree.ops_per_s)),
        figure("Busy", permille(subtree.busy_permille)),
        figure("Cached inodes", count(explanation.cached_inodes)),
        figure("Last pause", latency(pause_micros && pause_micros / 1e6)),
      ),
      may_change ? buttons(activity.ranks, subtree, explanation) : empty("An administrator can move and pin it."),
      this.refusal && element("p.banner.bad", { role: "alert" }, sentence(this.refusal)),
    );
    if (wasHidden) this.root.focus();
  }
}

function buttons(ranks, subtree, { has_own_pin }) {
  const row = (label, action, present, ...more) => {
    const button = ({ rank, is_up, is_draining }) => {
      const disabled = rank === present || !is_up || is_draining;
      const attributes = { "data-action": action, "data-rank": rank, "aria-label": `${label} mds.${rank}`, disabled };
      return element("button", attributes, `mds.${rank}`);
    };
    return element("div.actions", element("span.muted", label), ranks.map(button), more);
  };
  return [
    row("Move to", "move", subtree.rank),
    row("Pin to", "pin", subtree.pin, has_own_pin && element("button", { "data-action": "pin" }, "Unpin")),
  ];
}
