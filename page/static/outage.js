// The banner above every view: which source registries fail now, and what that has meant for pulls.

import { get, link } from "./api.js";
import { byId, h, update } from "./dom.js";
import { count, enumerate, number, sentence } from "./format.js";
import { PERIODS } from "./parts.js";

/** @typedef {import("../types.js").Source} Source */
/** @typedef {import("../types.js").TrafficDocument} TrafficDocument */
/** @typedef {keyof typeof PREDICATES} Kind */
/** @typedef {{source: Source, kind: Kind}} Trouble */

/** The period of the banner's counts. Its steps are minutes. */
const PERIOD = "1h";
/** A kubelet waits up to five minutes before it repeats a failed pull, so a failure counts as current for that long. */
export const RECENT_MINUTES = 5;
/** Number of registries or repositories that one sentence names. */
const NAMED_MAX = 3;
/** What the banner says about one registry and about several, the worst first. */
const PREDICATES = {
  down: ["is down", "are down"],
  unreachable: ["cannot be reached", "cannot be reached"],
  rateLimited: ["is rate limiting", "are rate limiting"],
  errors: ["has answered with an error", "have answered with errors"],
  waiting: ["has a problem", "have problems"],
  repositories: ["has failed for some repositories", "have failed for some repositories"],
};
/** The kinds that concern all pulls from a registry. The other kinds get a banner only while pulls are affected. */
const OUTAGES = ["down", "unreachable", "rateLimited"];

/** Returns the current troubles of the registries, and the counts of the whole cache. */
export async function fetchOutage() {
  const [{ sources }, traffic] = await Promise.all([
    get("sources", { period: PERIOD }),
    get("traffic", { period: PERIOD }),
  ]);
  const recent = (/** @type {"stale" | "failed"} */ name) =>
    traffic.steps.slice(-RECENT_MINUTES).reduce((sum, step) => sum + step[name], 0);
  const hasUnattributed = unattributedFailures(sources, traffic) > 0;
  /** @param {Trouble} trouble */
  const matters = ({ source, kind }) =>
    OUTAGES.includes(kind) ||
    (recent("failed") > 0 && (source.traffic.failed > 0 || hasUnattributed)) ||
    (recent("stale") > 0 && source.traffic.stale > 0 && kind !== "repositories");
  const troubles = sources.flatMap((source) => {
    const kind = kindOf(source);
    return kind ? [{ source, kind }] : [];
  });
  const { total, not_counted: notCounted } = traffic;
  return { troubles: troubles.filter(matters), total, notCounted, recentlyFailed: recent("failed") };
}

/**
 * Shows the banner, or hides it. Only its headline is a live region, and the headline has no counts and no ages. So a
 * screen reader speaks when a registry changes its state, and not at every refresh.
 * @param {Awaited<ReturnType<typeof fetchOutage>> | null} outage
 */
export function showOutage(outage) {
  const [banner, details] = [byId("outage", HTMLElement), byId("outage-details", HTMLElement)];
  const troubles = outage?.troubles ?? [];
  update(byId("outage-headline", HTMLElement), h("p", null, headline(troubles) || null));
  if (!outage || troubles.length === 0) {
    [banner.className, banner.ariaLabel] = ["", null];
    details.replaceChildren();
    return;
  }
  const isSevere = outage.recentlyFailed > 0 && troubles.some(({ kind }) => kind !== "repositories");
  [banner.className, banner.ariaLabel] = [isSevere ? "bad" : "warn", "Failing registries"];
  const { stale, failed } = outage.total;
  // Only the counts of the whole cache are complete, and they may include registries that the headline does not name.
  const counts = h(
    "p",
    null,
    `In the last ${PERIODS[PERIOD]}, the cache rescued ${count(stale, "pull")} in total, and ${count(failed, "request")} failed. `,
    outage.notCounted.length > 0 && `The counts lack those of ${some(outage.notCounted)}. `,
    h("a", { href: link("sources", { period: PERIOD }) }, "See which"),
  );
  update(details, h("div", null, counts, explanation(troubles)));
}

/**
 * Returns the number of failed requests that no registry has in its counts. A cache node counts a registry separately
 * only once it has served something of that registry.
 * @param {Source[]} sources
 * @param {TrafficDocument} traffic of the same period
 */
export function unattributedFailures(sources, traffic) {
  return Math.max(0, traffic.total.failed - sources.reduce((sum, source) => sum + source.traffic.failed, 0));
}

/**
 * Returns the repositories whose last request failed. A registry that does not respond has none.
 * @param {Source} source
 */
function failedRepositories({ failures }) {
  return [...new Set(failures.flatMap((failure) => failure.repository ?? failure.asked_for ?? []))].sort();
}

/**
 * @param {Source} source
 * @returns {Kind | null}
 */
function kindOf({ state, failures, images, traffic }) {
  if (state === "rate_limited") return "rateLimited";
  if (state === "partly_failing") return "repositories";
  if (state !== "failing") return null;
  // A failure without a time is a slow response, or a token that a cloud does not renew.
  const past = failures.filter((failure) => failure.repository === null && failure.failed_ms_ago !== null);
  if (past.length === 0) return "waiting";
  // An error for one repository says nothing about the rest of the registry.
  const unanswered = past.filter((failure) => !failure.asked_for);
  if (unanswered.length === 0) return "errors";
  // A host that has never delivered an image may be misspelt, and a failure with a kind needs another setting.
  const hasDelivered = traffic.hits > 0 || images.images > images.fails;
  return hasDelivered && unanswered.some((failure) => !failure.kind) ? "down" : "unreachable";
}

/** @param {Trouble[]} troubles */
function headline(troubles) {
  const sentences = Object.entries(PREDICATES).flatMap(([kind, [singular, plural]]) => {
    const names = troubles.filter((trouble) => trouble.kind === kind).map(({ source }) => source.registry);
    return names.length > 0 ? `${some(names.sort())} ${names.length === 1 ? singular : plural}.` : [];
  });
  return sentences.join(" ");
}

/**
 * Returns what a headline leaves open: the failed repositories, or else the cause.
 * @param {Trouble[]} troubles
 */
function explanation(troubles) {
  const repositories = troubles.flatMap(({ source, kind }) =>
    OUTAGES.includes(kind) ? [] : failedRepositories(source),
  );
  if (repositories.length > 0) return h("p.muted", null, `The last request failed for ${some(repositories)}.`);
  const cause = troubles.length === 1 && troubles[0]?.source.failures.find(({ repository }) => !repository)?.cause;
  return cause ? h("p.muted", null, sentence(cause)) : null;
}

/** @param {string[]} names */
function some(names) {
  const rest = names.length - NAMED_MAX;
  return enumerate(rest > 0 ? [...names.slice(0, NAMED_MAX), `${number(rest)} more`] : names);
}
