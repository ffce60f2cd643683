// The task queue's card on the console's landing page.

import { number, short } from "./format.js";

export async function summary(get, { jobs }) {
  const series = await get(["statistics"]);
  return {
    numbers: [
      [number(jobs.ready), "ready"],
      ...(jobs.held_back ? [[number(jobs.held_back), "held back"]] : []),
      [number(jobs.leased), "running"],
      [number(jobs.retries), "retrying"],
      [number(jobs.dead), "dead"],
    ],
    chart: {
      title: "Jobs per second",
      at: series.at,
      format: short,
      lines: [
        { name: "pushed", values: series.pushed },
        { name: "done", values: series.done, area: true },
        { name: "failed", values: series.failed },
      ],
    },
  };
}
