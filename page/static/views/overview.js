// The overview: what would break if the registries failed now, and what the cache saves.

import { get, link } from "../api.js";
import { bytesChart, chartTable, hitRateChart } from "../chart.js";
import { command } from "../clipboard.js";
import { h } from "../dom.js";
import { count, hitRate, number, percent, sentence, size } from "../format.js";
import { fetchOutage, RECENT_MINUTES } from "../outage.js";
import {
  badge,
  bar,
  card,
  diskBar,
  empty,
  imageLink,
  ONLY_COPY_REASONS,
  OUTLOOKS,
  OVERDUE,
  PERIODS,
  periodOf,
  periodSwitcher,
  SOURCE_STATES,
  table,
} from "../parts.js";
import { fittedTraffic } from "../period.js";
import { runningPulls } from "../running_pulls.js";
import { listAge } from "./images.js";
import { downloads, STATES, tolerance } from "./nodes.js";
import { risk } from "./sources.js";

/** @typedef {import("../../types.js").Documents} Documents */

/** Numbers of images and of registries that are named. */
const [IMAGES_NAMED, SOURCES_NAMED] = [3, 5];

/** @type {import("../../types.js").View} */
export async function overview(parameters, pendingStatus) {
  const period = periodOf(parameters);
  const [status, traffic, list, sources, { recentlyFailed }, pulls] = await Promise.all([
    pendingStatus,
    period ? get("traffic", { period }) : fittedTraffic(),
    get("images", { only: "attention", grouped: "true", limit: IMAGES_NAMED }),
    // The fitted period has the same requests as the whole day.
    get("sources", { period: period ?? "24h" }),
    fetchOutage(),
    runningPulls(),
  ]);
  const key = (/** @type {string} */ name, /** @type {string} */ text) => h(`li.${name}`, null, text);
  const content = [
    outlook(list, status, recentlyFailed),
    h(
      "div.heading.minor",
      null,
      h("h2", null, `The last ${PERIODS[traffic.period]}`),
      periodSwitcher("", period, [null, ...Object.keys(PERIODS)]),
    ),
    traffic.not_counted.length > 0 &&
      h("p.muted", null, `The figures lack ${traffic.not_counted.join(", ")}, which did not report.`),
    figures(traffic, status),
    h(
      "div.pair",
      null,
      card(
        "Bytes served",
        h("ul.legend", null, key("accent", "Saved"), key("fetched", "From a registry")),
        bytesChart(traffic),
      ),
      card("Hit rate", null, hitRateChart(traffic)),
    ),
    chartTable(traffic),
    h("div.pair", null, registries(sources), storage(status)),
    pulls,
    downloads(status),
  ];
  return { title: "Overview", content, isLoading: list.loading };
}

/**
 * @param {Documents["images"]} list
 * @param {Documents["status"]} status
 * @param {number} recentlyFailed the number of requests that have failed in the last minutes
 */
function outlook(list, { proxy_address: proxy }, recentlyFailed) {
  const { summary, images, total, loading, caveat, listed_at_ms: listedAtMs } = list;
  const atRisk = summary.fails + summary.bypassed;
  const all = count(summary.images, "image");
  let [verdict, tone] = [
    summary.images === 1 ? "The image would still be served" : `All ${all} would still be served`,
    "good",
  ];
  if (loading) [verdict, tone] = [`Checking… ${all} so far`, "plain"];
  else if (atRisk > 0) [verdict, tone] = [`${number(atRisk)} of ${all} would break`, "bad"];
  else if (summary.unknown > 0) [verdict, tone] = [`Unknown for ${number(summary.unknown)} of ${all}`, "warn"];
  else if (caveat) [verdict, tone] = [`${all} cached, but some pulls may fail`, "warn"];
  else if (summary.older > 0) [verdict, tone] = [`${all} served, ${number(summary.older)} as an older image`, "warn"];
  else if (summary.images === 0) [verdict, tone] = ["Nothing is cached yet", "plain"];
  // The list lacks the images that could not be pulled at all.
  else if (recentlyFailed > 0)
    [verdict, tone] = [`Only the ${count(summary.images, "cached image")} would be served`, "warn"];
  const kinds = /** @type {const} */ (["served", "one_replica", "older", "unknown", "bypassed", "fails"]).filter(
    (kind) => summary[kind] > 0,
  );
  const legend = kinds.map((kind) =>
    h(`li.${OUTLOOKS[kind][1]}`, null, h("strong", null, number(summary[kind])), ` ${OUTLOOKS[kind][0].toLowerCase()}`),
  );
  // A bar that is all green would contradict the failures.
  const hasBar = summary.images > 0 && (recentlyFailed === 0 || summary.served < summary.images);
  const named = images.map((row) => {
    const [label, reason] = concern(row);
    return h("li", { "data-key": row.name }, h("div", null, imageLink(row.name), label), h("p.muted", null, reason));
  });
  return h(
    `section.card.hero.${tone}`,
    { "data-key": "outlook" },
    h(
      "div",
      null,
      h("h1", null, h("span.eyebrow", null, "If every registry went down now"), " ", verdict),
      recentlyFailed > 0 &&
        h(
          "p",
          null,
          h("a", { href: link("sources", { period: "5m" }) }, `${count(recentlyFailed, "request")} failed`),
          ` in the last ${RECENT_MINUTES} minutes.`,
        ),
      summary.pods_at_risk > 0 && h("p", null, `${count(summary.pods_at_risk, "pod")} would fail to pull an image.`),
      summary.only_copies > 0 &&
        h(
          "p",
          null,
          h(
            "a",
            { href: link("images", { only: "only-copy" }) },
            `The cache has the only copy of ${count(summary.only_copies, "image")}`,
          ),
          summary.only_copies === 1
            ? ": its registry has lost it, or denies access."
            : ": their registries have lost them, or deny access.",
        ),
      caveat && h("p", null, sentence(caveat)),
      listAge(listedAtMs) && h("p.muted", null, sentence(listAge(listedAtMs))),
      hasBar && [
        bar(
          summary.images,
          ...kinds.map((kind) => /** @type {[number, string]} */ ([summary[kind], OUTLOOKS[kind][1]])),
        ),
        h("ul.legend", null, legend),
      ],
      summary.images === 0 &&
        !loading && [
          h("p.muted", null, "The cache keeps the images that are pulled through it, and serves them during outages."),
          h(
            "p",
            null,
            proxy ? command(`docker pull ${proxy}/docker.io/library/nginx`) : "Start a pod to cache its images.",
          ),
          h("p", null, h("button.primary", { type: "button", "data-dialog": "warm" }, "Warm an image")),
        ],
    ),
    total > 0 &&
      h(
        "div.named",
        null,
        h("ul", { "aria-label": "Images that need attention" }, named),
        total > images.length && h("a", { href: link("images", { only: "attention" }) }, `Show all ${number(total)}`),
      ),
  );
}

/**
 * Says why an image needs attention.
 * @param {import("../../types.js").ImageRow} row
 */
function concern(row) {
  if (row.only_copy) return [badge("Only copy", "bad"), ONLY_COPY_REASONS[row.only_copy.reason]];
  if (row.outlook_reason) return [badge(...OUTLOOKS[row.outlook]), sentence(row.outlook_reason)];
  return [badge("Overdue", "warn"), OVERDUE];
}

/**
 * @param {Documents["traffic"]} traffic
 * @param {Documents["status"]} status
 */
function figures({ total }, status) {
  const up = status.nodes.filter((node) => node.status).length;
  const all = [
    ["Hit rate", hitRate(total), `of ${count(total.hits + total.misses, "request")}`],
    [
      "Saved",
      size(total.saved_bytes),
      total.served_bytes > 0
        ? `${percent(total.saved_bytes, total.served_bytes)} of ${size(total.served_bytes)} served${byPeers(total)}`
        : "not downloaded again",
    ],
    ["Pulls rescued", number(total.stale), "served without their registry", `${count(total.failed, "request")} failed`],
    ["Cache nodes", `${up} of ${status.nodes.length}`, tolerance(status)],
  ];
  const figure = (/** @type {string[]} */ [name, value, ...notes]) =>
    h(
      "div.card",
      { "data-key": name },
      h("dt", null, name),
      h("dd.value", null, value),
      notes.map((note) => h("dd.muted", null, note)),
    );
  return h("dl.figures", null, all.map(figure));
}

/** @param {Documents["sources"]} sources */
function registries({ sources, loading }) {
  const columns = [
    { label: "Registry" },
    { label: "State" },
    { label: "If it went down" },
    { label: "Saved", isNumber: true },
  ];
  const rows = sources.slice(0, SOURCES_NAMED).map((source) => ({
    key: source.registry,
    cells: [
      source.registry,
      badge(...SOURCE_STATES[source.state]),
      risk(source, loading),
      size(source.traffic.saved_bytes),
    ],
  }));
  const more = h("a", { href: link("sources") }, "All sources");
  return card(
    "Source registries",
    more,
    rows.length > 0 ? table("Source registries", columns, rows) : empty("None was used yet."),
  );
}

/** @param {Documents["status"]} status */
function storage({ nodes, object_store: store, backlog }) {
  const row = (/** @type {string} */ name, /** @type {import("../dom.js").Child} */ value) =>
    h("div", { "data-key": name }, h("dt", null, name), h("dd", null, value));
  const rows = nodes.map((node) => row(node.name, node.status ? diskBar(node.status) : badge(...STATES[node.state])));
  if (store) {
    const objects = `${size(store.objects.bytes)} in ${count(store.objects.count, "blob")}`;
    rows.push(row("Object store", [objects, " ", store.problem && badge(store.problem.kind, "bad")]));
  }
  const work = backlog && backlog.left > 0 && h("p.muted", null, sentence(`${backlog.work}: ${backlog.detail}`));
  return card("Storage", h("a", { href: link("nodes") }, "All nodes"), h("dl.facts", null, rows), work);
}

/** @param {Documents["traffic"]["total"]} total */
function byPeers(total) {
  return total.peer_bytes > 0 ? `; peers sent ${size(total.peer_bytes)}` : "";
}
