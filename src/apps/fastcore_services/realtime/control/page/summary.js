// The real-time server's card on the console's landing page.

import { number, short } from "./format.js";

export async function summary(get, { workers }) {
  const series = await get(["statistics"]);
  const sum = (name) => number(workers.reduce((all, worker) => all + worker[name], 0));
  return {
    numbers: [
      [sum("num_clients"), ["connection", "connections"]],
      [sum("num_subs"), ["subscription", "subscriptions"]],
      [sum("lagging"), "slow"],
      [number(workers.length), ["worker", "workers"]],
    ],
    chart: {
      title: "Messages per second",
      at: series.at,
      format: short,
      lines: [
        { name: "delivered", values: series.deliveries, area: true },
        { name: "published", values: series.publications },
      ],
    },
  };
}
