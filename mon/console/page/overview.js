// The page Overview: the verdict, the traffic of the last hour, work under way, and events.

import { get } from "./api.js";
import { Chart } from "./chart.js";
import { element, render } from "./dom.js";
import { byteRate, bytes, clock, count, latency, roughTime, timeUntilFull } from "./format.js";
import { bar, card, empty, figure, sentence } from "./widgets.js";

const HOUR_MILLIS = 3_600_000;
/** The whole history is fetched again after this time, because a new leader adds old entries. */
const RELOAD_MILLIS = 20_000;
const MAX_PAST_PROBLEMS = 5;

export class OverviewPage {
  selection = {};
  history = { samples: [], events: [] };
  verdict = element("div.stack");
  lists = element("div.columns");
  charts = [
    new Chart("Requests per second", count, [{ key: "requests_per_s", colour: "green" }]),
    new Chart(
      "Latency",
      latency,
      [
        { key: "p99_seconds", colour: "gold", label: "p99" },
        { key: "p50_seconds", colour: "grey", label: "median" },
      ],
      { floor: 0.00004 },
    ),
    new Chart(
      "Throughput",
      byteRate,
      [
        { key: "read_bytes_per_s", colour: "blue", label: "read" },
        { key: "written_bytes_per_s", colour: "violet", label: "written" },
      ],
      { base: 2 },
    ),
  ];
  root = element(
    "div.stack",
    this.verdict,
    element(
      "div.columns",
      this.charts.map((chart) => chart.root),
    ),
    this.lists,
  );

  /** Returns the history. Only the entries since the last sample are fetched. */
  async load({ at_millis, cluster_id, leader }) {
    const known = this.history;
    const source = `${cluster_id} ${leader} ${Math.floor(at_millis / RELOAD_MILLIS)}`;
    const last = known.samples.at(-1)?.at_millis;
    const after = known.source === source && last <= at_millis ? last - 1 : 0;
    const later = await get("history", { after_millis: after });
    const join = (list) => known[list].filter((entry) => entry.at_millis <= after).concat(later[list]);
    const samples = join("samples").filter((sample) => sample.at_millis >= at_millis - HOUR_MILLIS);
    return { source, samples, events: join("events") };
  }

  update({ activity }, history) {
    this.history = history;
    render(
      this.verdict,
      verdict(activity),
      activity.advice.map((text) => element("p.banner.warning", sentence(text))),
    );
    const past = history.samples.filter((sample) => sample.at_millis < activity.at_millis);
    for (const chart of this.charts) chart.update([...past, activity]);
    const events = history.events.toReversed();
    const problems = events.filter((event) => event.is_problem).slice(0, MAX_PAST_PROBLEMS);
    render(
      this.lists,
      element("div.stack", tasks(activity), card("Last problems", eventList(problems))),
      card("Events", eventList(events)),
    );
  }
}

function verdict({ health, ranks, osds, client_count, pools, ...space }) {
  const times = pools.map((pool) => pool.seconds_until_full).filter((seconds) => seconds !== null);
  const runningOsds = osds.filter((osd) => !["down", "hanging"].includes(osd.state));
  return element(
    `section.card.verdict.${health.is_healthy ? "good" : "bad"}`,
    { "aria-label": "Verdict" },
    element(
      "div",
      element("h1", health.is_healthy ? "Healthy" : "Not healthy"),
      health.is_healthy && element("p.muted", sentence(health.verdict.replace("Healthy: ", ""))),
    ),
    element(
      "div.figures",
      figure("Ranks up", `${ranks.filter((rank) => rank.is_up).length} of ${ranks.length}`),
      figure("OSDs up", `${runningOsds.length} of ${osds.length}`),
      figure("Clients", count(client_count)),
      spaceFigures(space),
      figure("Full in", timeUntilFull({ seconds_until_full: times.length > 0 ? Math.min(...times) : null })),
    ),
    !health.is_healthy && element("ul.problems", health.problems.map(problem)),
  );
}

/** Returns the figures of `pando status`. A bucket has no size, and keeps its own copies. */
function spaceFigures({ used_bytes, total_bytes, writable_bytes, copies }) {
  if (copies === 0) return figure("Space", bytes(used_bytes), "used on the OSDs");
  return [
    figure(
      "Space",
      [`${bytes(used_bytes)} `, element("span.unit", `of ${bytes(total_bytes)} used`)],
      "with all copies",
    ),
    figure("Copies", count(copies), "of each file"),
    figure("Room for files", bytes(writable_bytes)),
  ];
}

/** Returns a problem. The last colon leads to the next step. It may be part of a name, so no character changes. */
function problem(text) {
  const [, cause, step] = /^(.*: )(.*)$/.exec(text) ?? [null, text];
  return element("li", element("b", sentence(cause)), step && element("p.step", step));
}

function tasks({ tasks, health }) {
  const task = ({ name, done, total, unit, seconds_left }) =>
    element(
      "div.task",
      element(
        "div.spread",
        element("b", sentence(`${name} `)),
        seconds_left === null ? "no estimate yet" : `about ${roughTime(seconds_left)} left`,
      ),
      bar(["green", done / total]),
      element("small", `${count(done)} of ${count(total)} ${unit}`),
    );
  return card(
    "Work under way",
    tasks.length > 0 ? tasks.map(task) : empty("No recovery, drain or scrub is running."),
    // The other notes repeat the bars.
    health.notes
      .filter((note) => !/^recovery:|is being drained/.test(note))
      .map((note) => element("p.muted", sentence(note))),
  );
}

function eventList(events) {
  const item = ({ at_millis, text, is_problem }) =>
    element(`li.${is_problem ? "bad" : ""}`, element("time", clock(at_millis)), element("span", sentence(text)));
  return events.length > 0
    ? element("ol.events", { tabindex: 0 }, events.map(item))
    : empty("None since the mons started.");
}
