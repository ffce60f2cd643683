// The real-time server's card on the console's landing page.

import { number } from "./format.js";
import { MESSAGES } from "./overview.js";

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
    series,
    chart: MESSAGES,
  };
}
