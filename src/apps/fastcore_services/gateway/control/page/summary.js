// The gateway's card on the console's landing page.

import { duration, number, short } from "./format.js";

export async function summary(get, status) {
  const [series, upstreams] = await Promise.all([get(["statistics"]), get(["upstreams"])]);
  const targets = upstreams.flatMap((upstream) => upstream.targets);
  return {
    numbers: [
      [duration(series.p99.at(-1)), "p99 latency"],
      [number(status.connections), "connections"],
      [number(targets.filter(({ health }) => health === "down").length), "targets down"],
      [number(status.workers.filter(({ draining }) => !draining).length), "workers"],
    ],
    chart: {
      title: "Requests per second",
      at: series.at,
      format: short,
      lines: [
        { name: "requests", values: series.requests, area: true },
        { name: "client errors", values: series.client_errors },
        { name: "server errors", values: series.errors },
      ],
    },
  };
}
