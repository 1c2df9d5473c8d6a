// A chart of the samples of the last hour.

import { element, render } from "./dom.js";
import { clock, roughTime } from "./format.js";
import { legend } from "./widgets.js";

/** The times that a chart can span. It takes the shortest one that has all samples. */
const SPAN_MINUTES = [2, 5, 15, 30, 60];
/** Samples are 5 s apart. A longer distance is a time without figures, and no line crosses it. */
const MAX_DISTANCE_MILLIS = 8000;

export class Chart {
  /**
   * Each series has the `key` of its figure in a sample, a `colour`, and a `label` if there are several. With a `floor`,
   * the scale is logarithmic from there, so that one peak does not flatten the rest of the hour.
   */
  constructor(title, format, series, { base = 10, floor } = {}) {
    Object.assign(this, { title, format, series, base, floor });
    this.root = element("section.card.chart", { "aria-label": title });
    this.root.onpointermove = (event) => {
      const plot = event.target.closest(".plot")?.getBoundingClientRect();
      this.point(plot && (event.clientX - plot.left) / plot.width);
    };
    this.root.onpointerleave = () => this.point(undefined);
  }

  /** Shows samples, oldest first. The last one is the present. */
  update(samples) {
    this.samples = samples;
    this.end = samples.at(-1).at_millis;
    this.span = 60_000 * (SPAN_MINUTES.find((minutes) => this.end - samples[0].at_millis <= minutes * 60_000) ?? 60);
    const values = this.series.flatMap(({ key }) => samples.map((sample) => sample.traffic?.[key] ?? 0));
    this.top = roundUp(Math.max(...values, 10 * (this.floor ?? 0)), this.base);
    this.draw();
  }

  point(share) {
    this.pointer = share;
    this.draw();
  }

  /** Returns the place of a sample, from 0 at the left to 100. */
  placeOf(sample) {
    return 100 * (1 - (this.end - sample.at_millis) / this.span);
  }

  heightOf(value) {
    if (!this.floor) return value / this.top;
    return Math.log(Math.max(value / this.floor, 1)) / Math.log(this.top / this.floor);
  }

  draw() {
    const isPointing = this.pointer !== undefined;
    const distance = (sample) => Math.abs(this.placeOf(sample) - 100 * (this.pointer ?? 1));
    const shown = this.samples.reduce((best, sample) => (distance(sample) <= distance(best) ? sample : best));
    const value = ({ key, colour, label }) =>
      element("span", element("strong", this.format(shown.traffic?.[key])), label && legend(colour, label));
    const frame = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true };
    render(
      this.root,
      element("h2", this.title, isPointing && element("span.muted", ` at ${clock(shown.at_millis)}`)),
      element("div.values", this.series.map(value)),
      element("small", this.format(this.top), this.floor && ", logarithmic"),
      element(
        "div.plot",
        this.floor && element("small", this.format(Math.sqrt(this.floor * this.top))),
        element(
          "svg",
          frame,
          element("path.grid", { d: "M0 0H100M0 50H100M0 100H100" }),
          this.series.map((series) => this.paths(series)),
          isPointing && element("path.cursor", { d: `M${this.placeOf(shown)} 0V100` }),
        ),
      ),
      element("div.spread", element("small", `${roughTime(this.span / 1000)} ago`), element("small", "now")),
    );
  }

  paths({ key, colour }) {
    const runs = [];
    let previous = -Infinity;
    for (const sample of this.samples.filter((sample) => Number.isFinite(sample.traffic?.[key]))) {
      if (sample.at_millis - previous > MAX_DISTANCE_MILLIS) runs.push([]);
      runs.at(-1).push([this.placeOf(sample).toFixed(2), (100 - 100 * this.heightOf(sample.traffic[key])).toFixed(1)]);
      previous = sample.at_millis;
    }
    // `h0` makes a dot of a single sample.
    const line = (run) => `M${run.join("L")}h0`;
    return [
      element(`path.area.${colour}`, { d: runs.map((run) => `${line(run)}V100H${run[0][0]}Z`).join("") }),
      element(`path.line.${colour}`, { d: runs.map(line).join("") }),
    ];
  }
}

/** Returns a round number that is at least the value. */
function roundUp(value, base) {
  if (value === 0) return 1;
  const power = base ** Math.floor(Math.log(value) / Math.log(base));
  return [1, 2, 5, 10].map((step) => step * power).find((top) => top >= value);
}
