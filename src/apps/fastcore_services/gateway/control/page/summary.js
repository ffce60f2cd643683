// The gateway's card on the console's landing page.

import { duration, number, short } from "./format.js";
import { countTargets } from "./labels.js";

export async function summary(get, status) {
  const [series, upstreams] = await Promise.all([get(["statistics"]), get(["upstreams"])]);
  const targets = (state) => [number(countTargets(upstreams, state)), [`target ${state}`, `targets ${state}`]];
  return {
    numbers: [
      [duration(series.p99.at(-1)), "p99 latency"],
      [number(status.connections), ["connection", "connections"]],
      targets("down"),
      ...["recently failed", "not checked"].filter((state) => countTargets(upstreams, state)).map(targets),
      [number(status.workers.filter(({ draining }) => !draining).length), ["worker", "workers"]],
    ],
    chart: {
      title: "Requests per second",
      at: series.at,
      format: short,
      lines: [
        { name: ["request", "requests"], values: series.requests, area: true },
        { name: ["client error", "client errors"], values: series.client_errors },
        { name: ["server error", "server errors"], values: series.errors },
      ],
    },
  };
}
