// The real-time server's card on the console's landing page.

import { number } from "./format.js";
import { MESSAGES } from "./overview.js";

export async function summary(get, { workers, partial }) {
  const series = await get(["statistics"]);
  const total = (count) => (partial ? `≥ ${number(count)}` : number(count));
  const sum = (name) => total(workers.reduce((all, worker) => all + worker[name], 0));
  return {
    numbers: [
      [sum("num_clients"), ["connection", "connections"]],
      [sum("num_subs"), ["subscription", "subscriptions"]],
      [sum("lagging"), "slow"],
      [total(workers.length), ["worker", "workers"]],
    ],
    series,
    chart: MESSAGES,
  };
}
