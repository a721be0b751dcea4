// The charts of the overview. Each column has its figures as a tooltip, and a table below has them all.

import { h } from "./dom.js";
import { count, hitRate, number, size } from "./format.js";
import { table } from "./parts.js";

/** @typedef {import("../types.js").TrafficDocument} TrafficDocument */
/** @typedef {TrafficDocument["steps"][number]} Step */

/** @param {TrafficDocument} traffic */
export function bytesChart(traffic) {
  const top = roundUp(Math.max(...traffic.steps.map((step) => step.served_bytes)));
  const share = (/** @type {number} */ bytes) => (bytes * 100) / top;
  const marks = traffic.steps.flatMap((step, at) => {
    const column = { x: `${((at + 0.12) * 100) / traffic.steps.length}%`, width: `${76 / traffic.steps.length}%` };
    const [saved, served] = [share(step.saved_bytes), share(step.served_bytes)];
    return [
      h("rect.fetched", { ...column, y: `${100 - served}%`, height: `${Math.max(0, served - saved)}%` }),
      h("rect.accent", { ...column, y: `${100 - saved}%`, height: `${saved}%` }),
    ];
  });
  const describe = (/** @type {Step} */ step) => `${size(step.saved_bytes)} saved of ${size(step.served_bytes)}`;
  const label = (/** @type {number} */ bytes) => size(bytes).replace(".0", "");
  return chart(traffic, "Bytes served over time", [label(top), label(top / 2), "0"], marks, describe);
}

/** @param {TrafficDocument} traffic */
export function hitRateChart(traffic) {
  const points = traffic.steps.flatMap(({ hits, misses }, at) =>
    hits + misses > 0 ? [[((at + 0.5) * 100) / traffic.steps.length, (misses * 100) / (hits + misses)]] : [],
  );
  const line = points.map(([x, y], at) => `${at ? "L" : "M"}${x} ${y}`).join("");
  const area = points.length > 0 && `${line}V100H${points[0]?.[0]}z`;
  const dots = points.map(([x, y]) => `M${x} ${y}h0`).join("");
  const paths = [area && h("path.area", { d: area }), h("path.line", { d: line }), h("path.dots", { d: dots })];
  const marks = [h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, paths)];
  const describe = (/** @type {Step} */ step) =>
    step.hits + step.misses > 0 ? `${hitRate(step)} of ${count(step.hits + step.misses, "request")}` : "no requests";
  return chart(traffic, "Hit rate over time", ["100\u00a0%", "50\u00a0%", "0"], marks, describe);
}

/**
 * Returns the figures of both charts as a table.
 * @param {TrafficDocument} traffic
 */
export function chartTable(traffic) {
  const labels = ["Hits", "Misses", "Hit rate", "Served", "Saved"];
  const columns = [{ label: "Time" }, ...labels.map((label) => ({ label, isNumber: true }))];
  const row = (/** @type {Step} */ step) => ({
    key: String(step.start_s),
    cells: [
      time(step, traffic),
      number(step.hits),
      number(step.misses),
      hitRate(step),
      size(step.served_bytes),
      size(step.saved_bytes),
    ],
  });
  const rows = traffic.steps.filter((step) => step.hits + step.misses > 0).map(row);
  const figures = h("div.card.flush", null, table("Requests over time", columns, rows.reverse()));
  return rows.length > 0 && h("details.figures", null, h("summary", null, "Show the charts as a table"), figures);
}

/**
 * @param {TrafficDocument} traffic
 * @param {string} label
 * @param {string[]} scale from the top down
 * @param {Element[]} marks
 * @param {(step: Step) => string} describe
 */
function chart(traffic, label, scale, marks, describe) {
  const steps = traffic.steps;
  const grid = ["0%", "50%", "100%"].map((y) => h("line", { x1: 0, x2: "100%", y1: y, y2: y }));
  const tooltips = steps.map((step, at) =>
    h(at < steps.length / 2 ? "div" : "div.late", { "data-tip": `${time(step, traffic)}\n${describe(step)}` }),
  );
  const times = [steps[0], steps[steps.length / 2]].map((step) => h("span", null, step && time(step, traffic)));
  const isEmpty = traffic.total.hits + traffic.total.misses === 0;
  return h(
    "div.chart",
    { role: "img", "aria-label": `${label}: ${isEmpty ? "no pulls" : "see the table below"}` },
    h(
      "div.scale",
      null,
      scale.map((text) => h("span", null, text)),
    ),
    h(
      "div.plot",
      null,
      h("svg", null, grid, marks),
      isEmpty ? h("p.muted", null, "No pulls counted in this period") : h("div.tooltips", null, tooltips),
    ),
    h("div.times", null, times, h("span", null, "now")),
  );
}

/**
 * @param {Step} step
 * @param {TrafficDocument} traffic
 */
function time(step, traffic) {
  return new Date(step.start_s * 1000).toLocaleString("en-GB", {
    weekday: traffic.step_s > 3600 ? "short" : undefined,
    hour: "2-digit",
    minute: "2-digit",
    second: traffic.step_s < 60 ? "2-digit" : undefined,
  });
}

/**
 * Returns the top of a scale of bytes, whose half is a round number too.
 * @param {number} bytes
 */
function roundUp(bytes) {
  if (bytes <= 0) return 1024 * 1024;
  const unit = 1024 ** Math.floor(Math.log2(bytes) / 10);
  const tops = [2, 4, 6, 10, 20, 40, 60, 100, 200, 300, 400, 600, 800];
  return (tops.find((top) => top * unit >= bytes) ?? 1024) * unit;
}
