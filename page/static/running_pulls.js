// The pulls that the proxies are serving right now, and what each waits for.

import { get } from "./api.js";
import { h } from "./dom.js";
import { duration, number, size } from "./format.js";
import { bar, card, table } from "./parts.js";

/** Number of pulls that are listed. */
const PULLS_MAX = 10;

/** Returns the running pulls, if there are any. */
export async function runningPulls() {
  const { pulls, total } = await get("running-pulls", { limit: PULLS_MAX });
  const columns = [
    { label: "Image" },
    { label: "Node" },
    { label: "Progress" },
    { label: "Time", isNumber: true },
    { label: "Rate", isNumber: true },
    { label: "Limited by" },
  ];
  const rows = pulls.map((pull, at) => {
    const text = `${size(pull.bytes_done)}${pull.bytes_total ? ` of at most ${size(pull.bytes_total)}` : ""}`;
    const cells = [
      pull.image,
      pull.node || "this machine",
      h("div.meter", null, bar(pull.bytes_total ?? 0, [pull.bytes_done, "accent"]), h("span", null, text)),
      duration(pull.running_ms),
      `${size(pull.bytes_per_second)}/s`,
      `the ${pull.limit}`,
    ];
    return { key: String(at), cells };
  });
  return (
    rows.length > 0 &&
    card("Running pulls", h("span.muted", null, `${number(total)} running`), table("Running pulls", columns, rows))
  );
}
