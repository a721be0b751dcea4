// Chooses the period of the charts, so that the first minutes of a new cache fill them.

import { get } from "./api.js";

/** @typedef {import("../types.js").TrafficDocument} TrafficDocument */
/** @typedef {TrafficDocument["steps"][number]} Step */

/** With fewer steps, a single pull would be a block across the whole chart. */
const STEPS_MIN = 12;

/**
 * Returns the shortest period that has all requests of the last 24 hours, without the empty steps at its start.
 * @returns {Promise<TrafficDocument>}
 */
export async function fittedTraffic() {
  const [day, hour] = await Promise.all([get("traffic", { period: "24h" }), get("traffic", { period: "1h" })]);
  if (!covers(hour, day)) return trimmed(day);
  const minutes = await get("traffic", { period: "5m" });
  return trimmed(covers(minutes, hour) ? minutes : hour);
}

/**
 * Returns whether a period has all requests of a longer period. The step that is under way is left out, because the
 * two documents were read at different times.
 * @param {TrafficDocument} shorter
 * @param {TrafficDocument} longer
 */
function covers(shorter, longer) {
  const endS = longer.steps.at(-1)?.start_s ?? 0;
  const sum = (/** @type {TrafficDocument} */ { steps }) =>
    steps.filter((step) => step.start_s < endS).reduce((total, step) => total + requests(step), 0);
  return sum(shorter) >= sum(longer);
}

/** @param {TrafficDocument} traffic */
function trimmed(traffic) {
  const first = traffic.steps.findIndex((step) => requests(step) > 0);
  if (first < 0) return traffic;
  const nSteps = Math.max(STEPS_MIN, traffic.steps.length - first);
  // The axis names the time in the middle, which is the start of a step only if their number is even.
  return { ...traffic, steps: traffic.steps.slice(-(nSteps + (nSteps % 2))) };
}

/** @param {Step} step */
function requests({ hits, misses, failed }) {
  return hits + misses + failed;
}
