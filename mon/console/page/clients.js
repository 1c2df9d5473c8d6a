// The page Clients: who waits for whom, the load and the leases of each client, and the slowest requests.

import { get } from "./api.js";
import { element, render } from "./dom.js";
import { byteRate, clock, count, latency, percent, plural } from "./format.js";
import { badge, bar, card, empty, legend, sentence, table } from "./widgets.js";

const CAUSES = { queue: "gold", fetch: "blue", recall: "red", commit: "green", move: "violet", other: "grey" };
/** A cause with a smaller share of the time is not named. */
const MIN_NAMED_SHARE = 0.02;

const WAIT_COLUMNS = [
  ["Who", "wide", (wait) => wait.waiter],
  ["Waits for", "wide", (wait) => sentence(wait.cause)],
  ["For", "number", (wait) => badge("bad", latency(wait.millis / 1000))],
];

const SLOW_COLUMNS = [
  [
    "Request",
    "wide",
    (slow) => [
      element("b", slow.operation),
      ` ${slow.target}`,
      element("small", `in ${slow.subtree_path}, at mds.${slow.rank}`),
    ],
  ],
  [
    "Client",
    "wide",
    (slow) => [slow.client ? `client.${slow.client}` : "–", element("small", slow.client_description)],
  ],
  ["Waited for", "wide", causes],
  ["Time", "number", (slow) => latency(slow.total_micros / 1e6)],
  ["Ended", "number", (slow) => clock(slow.at_millis)],
];

export class ClientsPage {
  selection = { clients: 100 };
  root = element("div.stack");

  load() {
    return get("history", { max_age_millis: 300_000, slow_requests: 10 });
  }

  update({ activity }, { slow_requests }) {
    const { clients, client_count, waits, traffic } = activity;
    const others = client_count - clients.filter(({ id }) => id).length;
    render(
      this.root,
      card("Who waits for whom", waits.length > 0 ? table(WAIT_COLUMNS, waits) : empty("No request waits for long.")),
      card(
        "Clients",
        clients.length > 0 ? table(clientColumns(traffic), clients) : empty("No client is connected."),
        others > 0 && empty(`And ${plural(others, "client")} with less load: \`pando session ls\` lists all.`),
      ),
      card(
        "Slowest requests of the last 5 minutes",
        slow_requests.length > 0 ? table(SLOW_COLUMNS, slow_requests) : empty("There were no requests."),
      ),
    );
  }
}

function clientColumns(all) {
  const share = ({ traffic }) => traffic.requests_per_s / all?.requests_per_s || 0;
  return [
    ["Client", "wide", name],
    ["Host", "", (client) => client.host || "–"],
    ["Identity", "", (client) => client.identity || "–"],
    ["Share", "", (client) => element("span.share", bar(["green", share(client)]), percent(share(client)))],
    ["Requests/s", "number", (client) => count(client.traffic.requests_per_s)],
    ["Read", "number", (client) => byteRate(client.traffic.read_bytes_per_s)],
    ["Written", "number", (client) => byteRate(client.traffic.written_bytes_per_s)],
    ["Leases", "number", leases],
  ];
}

function leases({ shared_leases, exclusive_leases }) {
  return [
    count(shared_leases + exclusive_leases),
    exclusive_leases > 0 && element("small", `${count(exclusive_leases)} exclusive`),
  ];
}

function name({ id, description, blocks, waits_for }) {
  return [
    element("b", id ? `client.${id}` : "Ended clients"),
    blocks.length > 0 && badge("bad", `blocks ${plural(blocks.length, "client")}`),
    waits_for.map((holder) => badge("warning", `waits for client.${holder}`)),
    element("small", description),
  ];
}

function causes({ waits, total_micros, lease_holder }) {
  const parts = Object.entries(CAUSES)
    .map(([cause, colour]) => ({ cause, colour, share: waits[`${cause}_micros`] / total_micros }))
    .filter(({ share }) => share >= MIN_NAMED_SHARE);
  const label = ({ cause, colour, share }) =>
    legend(colour, `${cause} ${percent(share)}`, cause === "recall" && lease_holder > 0 && ` (client.${lease_holder})`);
  return [bar(...parts.map(({ colour, share }) => [colour, share])), element("small", parts.map(label))];
}
