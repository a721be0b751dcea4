// The source registries: their state, their rate limits, what depends on them, and what the cache saves.

import { get, link } from "../api.js";
import { h } from "../dom.js";
import { count, duration, hitRate, number, size } from "../format.js";
import {
  badge,
  bar,
  callout,
  empty,
  failure,
  heading,
  PERIODS,
  periodOf,
  periodSwitcher,
  SOURCE_STATES,
  table,
} from "../parts.js";

/** @typedef {import("../../types.js").Source} Source */

/** @type {import("../../types.js").View} */
export async function sources(parameters, pendingStatus) {
  const period = periodOf(parameters);
  const { sources: all, loading } = await get("sources", { period });
  const columns = [
    { label: "Registry" },
    { label: "State" },
    { label: "If it went down" },
    { label: "Rate limit" },
    { label: "Hit rate", isNumber: true },
    { label: "Saved", isNumber: true },
  ];
  const lead = `The state at the last request to each registry, and the traffic of the last ${PERIODS[period]}`;
  const content = [
    heading("Sources", lead, periodSwitcher("sources", period)),
    parentCache(await pendingStatus),
    h(
      "div.card.flush",
      null,
      all.length > 0
        ? table(
            "Source registries",
            columns,
            all.map((source) => row(source, loading)),
          )
        : empty("No registry was used yet."),
    ),
  ];
  return { title: "Sources", content, isLoading: loading };
}

/** @param {import("../../types.js").Status} status */
function parentCache({ nodes }) {
  const reports = nodes.flatMap((node) => node.status?.parent ?? []);
  if (!reports[0]) return null;
  const sent = size(reports.reduce((sum, report) => sum + report.blob_bytes, 0));
  const text = `The parent cache ${reports[0].host} has sent ${sent} since the cache nodes started`;
  const problem = reports.find((report) => report.problem)?.problem;
  return problem ? callout("warn", `${text}; ${problem}.`) : h("div.card", null, `${text}.`);
}

/**
 * Says what would break without a registry.
 * @param {Source} source
 * @param {boolean} isLoading whether the list of images is incomplete
 */
export function risk({ registry, images }, isLoading) {
  const atRisk = images.fails + images.bypassed;
  if (isLoading) return "checking…";
  if (atRisk === 0 && images.unknown > 0) return `unknown for ${count(images.unknown, "image")}`;
  if (atRisk === 0) return images.images > 0 ? `${count(images.images, "image")} served` : "–";
  const href = link("images", { registry, only: "at-risk" });
  return h("a.at-risk", { href }, `${number(atRisk)} of ${count(images.images, "image")} would break`);
}

/**
 * @param {Source} source
 * @param {boolean} isLoading
 */
function row(source, isLoading) {
  const { registry, traffic, failures } = source;
  const causes = failures.map(({ repository, cause, failed_ms_ago: msAgo }) =>
    h("p.muted", null, repository && `${repository}: `, failure(cause, msAgo)),
  );
  const cells = [
    h("a.name", { href: link("images", { registry }), "data-row": true }, registry),
    [badge(...SOURCE_STATES[source.state]), ...causes],
    risk(source, isLoading),
    rateLimit(source),
    [hitRate(traffic), h("p.muted", null, count(traffic.hits + traffic.misses, "request"))],
    [size(traffic.saved_bytes), h("p.muted", null, `of ${size(traffic.served_bytes)}`)],
  ];
  return { key: registry, cells };
}

/** @param {Source} source */
function rateLimit({ rate_limit: rateLimit }) {
  const { limit = null, remaining = null, blocked_for_ms: blockedForMs = null } = rateLimit ?? {};
  if (blockedForMs !== null) return `blocked for ${duration(blockedForMs)}`;
  if (remaining === null) return h("span.muted", null, "none reported");
  if (limit === null) return `${count(remaining, "pull")} left`;
  const used = bar(limit, [remaining, remaining < limit / 4 ? "warn" : "accent"]);
  return h("div.meter", null, used, h("span", null, `${number(remaining)} of ${count(limit, "pull")} left`));
}
