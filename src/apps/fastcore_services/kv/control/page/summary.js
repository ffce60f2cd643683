// The key-value store's card on the console's landing page.

import { number, size } from "./format.js";
import { COMMANDS } from "./overview.js";

export async function summary(get, status) {
  const series = await get(["statistics"]);
  return {
    numbers: [
      [number(status.keys), status.mode === "sharded" ? ["key on this node", "keys on this node"] : ["key", "keys"]],
      [size(status.bytes), "memory used"],
      [number(status.clients), ["client", "clients"]],
      "groups" in status
        ? [`${status.led_groups} of ${status.groups}`, status.groups === 1 ? "group led" : "groups led"]
        : [number(status.subscribers), ["subscriber", "subscribers"]],
    ],
    series,
    chart: COMMANDS,
  };
}
