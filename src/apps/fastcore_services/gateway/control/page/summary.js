// The gateway's card on the console's landing page.

import { duration, number, short } from "./format.js";
import { countTargets } from "./labels.js";

const OUTCOMES = {
  succeeded: ["successful", "good"],
  client_errors: [["client error", "client errors"], "warn"],
  errors: [["server error", "server errors"], "bad"],
};

export async function summary(get, status) {
  const [series, upstreams, { totals }] = await Promise.all([
    get(["statistics"]),
    get(["upstreams"]),
    status.processes ? get(["statistics", "routes"], { limit: "0" }) : {},
  ]);
  const targets = (state) => [number(countTargets(upstreams, state)), [`target ${state}`, `targets ${state}`]];
  const failures = (i) => series.client_errors[i] + series.errors[i] + series.no_response[i];
  return {
    numbers: [
      [duration(series.p99.at(-1)), "p99 latency"],
      [number(status.connections), ["connection", "connections"]],
      targets("down"),
      ...["recently failed", "not checked"].filter((state) => countTargets(upstreams, state)).map(targets),
      [number(status.workers.filter(({ draining }) => !draining).length), ["worker", "workers"]],
    ],
    totals,
    series: { ...series, succeeded: series.requests.map((all, i) => Math.max(0, all - failures(i))) },
    chart: ["Requests per second", short, OUTCOMES],
  };
}
