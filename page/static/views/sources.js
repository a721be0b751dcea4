// The source registries: their state, their rate limits, what depends on them, and what the cache saves.

import { get, link } from "../api.js";
import { h } from "../dom.js";
import { count, duration, hitRate, number, size } from "../format.js";
import { unattributedFailures } from "../outage.js";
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
  terms,
} from "../parts.js";

/** @typedef {import("../../types.js").Source} Source */

/** @type {import("../../types.js").View} */
export async function sources(parameters, pendingStatus) {
  const period = periodOf(parameters) ?? "24h";
  const [{ sources: all, loading }, traffic] = await Promise.all([
    get("sources", { period }),
    get("traffic", { period }),
  ]);
  const unattributed = unattributedFailures(all, traffic);
  const columns = [
    { label: "Registry" },
    { label: "State" },
    { label: "Pulls rescued", isNumber: true },
    { label: "Failed requests", isNumber: true },
    { label: "If it went down" },
    { label: "Rate limit" },
    { label: "Hit rate", isNumber: true },
    { label: "Saved", isNumber: true },
  ];
  const lead = `The registries that the images come from: their state at the last request, and the counts of the last ${PERIODS[period]}`;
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
    unattributed > 0 &&
      callout(
        "warn",
        h("strong", null, `${count(unattributed, "failed request")} not in this table.`),
        " A cache node counts a registry separately only after it has served something from that registry.",
      ),
    terms([
      [
        "Pulls rescued",
        "Requests for a tag that got the cached image, because the registry could not be asked in time.",
      ],
      [
        "Failed requests",
        "Requests that the cache answered with a server error, for example for an image that is not cached while its " +
          "registry is down. A pull that tries again counts again. “Not found” and “denied” do not count.",
      ],
      ["Hit rate", "The share of requests that needed no download from the registry."],
      ["Saved", "The bytes that the cache served without downloading them again."],
    ]),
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
  const causes = failures.map(({ repository, asked_for: askedFor, cause, failed_ms_ago: msAgo }) => {
    const name = repository ?? askedFor;
    return h("p.muted", null, name && [h("strong", null, name), ": "], failure(cause, msAgo));
  });
  const isDown = failures.some(
    (failure) => !failure.repository && !failure.asked_for && failure.failed_ms_ago !== null,
  );
  const rescued = h("a", { href: link("images", { registry, only: "stale" }) }, "Show tags");
  const cells = [
    h("a.name", { href: link("images", { registry }), "data-row": true }, registry),
    [
      badge(...SOURCE_STATES[source.state]),
      ...causes,
      isDown && h("p.muted", null, "This affects all its images that are not cached."),
    ],
    [number(traffic.stale), traffic.stale > 0 && failures.length > 0 && h("p", null, rescued)],
    traffic.failed > 0 ? h("strong.failed", null, number(traffic.failed)) : "0",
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
