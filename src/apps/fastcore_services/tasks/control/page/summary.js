// The task queue's card on the console's landing page.

import { number } from "./format.js";
import { JOBS } from "./queues.js";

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
    series,
    chart: JOBS,
  };
}
