// A Prometheus server with the shipped configuration and rules. Only its times are shorter.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { eventually, ROOT } from "./processes.js";

export const MONITORING = join(ROOT, "packaging/monitoring");

export function shipped(name) {
  return readFileSync(join(MONITORING, name), "utf8");
}

export function startPrometheus(box, adapt) {
  writeFileSync(join(box.dir, "prometheus.yml"), adapt(shipped("prometheus.yml")).replaceAll("15s", "1s"));
  writeFileSync(join(box.dir, "alerts.yml"), shipped("alerts.yml").replace(/^ *for: .*\n/gm, ""));
  box.start(
    "prometheus",
    "prometheus --config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address 127.0.0.1:9090",
  );
}

export async function query(expression) {
  const url = `http://127.0.0.1:9090/api/v1/query?${new URLSearchParams({ query: expression })}`;
  const answer = await (await fetch(url, { signal: AbortSignal.timeout(10_000) })).json();
  assert.equal(answer.status, "success", `${expression}: ${answer.error}`);
  return answer.data.result;
}

export function finds(expression) {
  return eventually(async () => assert.notDeepEqual(await query(expression), [], `${expression} has no result`));
}

export function fires(alert, labels = "") {
  return finds(`ALERTS{alertname="${alert}", alertstate="firing", ${labels}}`);
}
