// The parts that several views have.

import { link } from "./api.js";
import { copyButton } from "./clipboard.js";
import { h } from "./dom.js";
import { count, duration, number, sentence, shortDigest, size } from "./format.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {"good" | "warn" | "bad" | "plain"} Tone */
/** @typedef {{label: string, isNumber?: boolean, header?: Child, sort?: string | false}} Column */
/** @typedef {{key: string, cells: Child[]}} Row */

/** @type {Record<import("../types.js").Outlook, [string, Tone]>} */
export const OUTLOOKS = {
  fails: ["Would fail", "bad"],
  bypassed: ["Bypassed", "bad"],
  unknown: ["Unknown", "warn"],
  older: ["Older image", "warn"],
  one_replica: ["One replica", "warn"],
  served: ["Served", "good"],
};
/** @type {Record<import("../types.js").Source["state"], [string, Tone]>} */
export const SOURCE_STATES = {
  rate_limited: ["Rate limited", "bad"],
  failing: ["Failing", "bad"],
  partly_failing: ["Partly failing", "warn"],
  unknown: ["No known failure", "plain"],
  ok: ["OK", "good"],
};
export const ONLY_COPY_REASONS = {
  gone: "Its registry no longer has it.",
  refused: "Its registry denies access: the credentials no longer work, or the repository is gone.",
};
export const OVERDUE =
  "The tag gets no updates, because each new image is replaced before its cool-down has ended and a pull asks for it.";
export const STALE = "The registry did not confirm the tag at the last check, so pulls get the last known image.";
/** @type {Record<string, string>} */
export const PERIODS = { "5m": "5 minutes", "1h": "hour", "24h": "24 hours", "7d": "7 days" };
export const PAGE_ROWS = 50;

/**
 * @param {string} text
 * @param {Tone} tone
 */
export function badge(text, tone) {
  return h(`span.badge.${tone}`, null, text);
}

/**
 * @param {Tone} tone
 * @param {...Child} content
 */
export function callout(tone, ...content) {
  return h(`div.callout.${tone}`, null, ...content);
}

/**
 * @param {string} title
 * @param {Child} aside is shown beside the title
 * @param {...Child} content
 */
export function card(title, aside, ...content) {
  return h("section.card", { "data-key": title }, h("div.card-head", null, h("h2", null, title), aside), ...content);
}

/**
 * @param {string} title
 * @param {Child} lead
 * @param {...Child} controls
 */
export function heading(title, lead, ...controls) {
  return h("div.heading", null, h("div", null, h("h1", null, title), h("p.muted", null, lead)), ...controls);
}

/**
 * Returns the definitions of the words of a view, folded away.
 * @param {[string, string][]} definitions
 */
export function terms(definitions) {
  const rows = definitions.map(([term, meaning]) => h("div", null, h("dt", null, term), h("dd", null, meaning)));
  const list = h("div.card", null, h("dl.facts", null, rows));
  return h("details.terms", null, h("summary", null, "What these words mean"), list);
}

/** @param {...Child} content */
export function empty(...content) {
  return h("p.empty", null, ...content);
}

/**
 * Returns a bar of parts of a whole. A text beside it must say the same.
 * @param {number} total
 * @param {...[number, string]} parts each with its class
 */
export function bar(total, ...parts) {
  // A small part stays visible.
  const widths = parts.map(([value]) => (value > 0 && total > 0 ? Math.max(1.5, (value * 100) / total) : 0));
  const scale = Math.min(1, 100 / widths.reduce((sum, width) => sum + width, 0));
  let x = 0;
  const rectangles = parts.map(([, name], at) => {
    const width = (widths[at] ?? 0) * scale;
    x += width;
    return h(`rect.${name}`, { x: `${x - width}%`, width: `${width}%`, height: "100%" });
  });
  return h("svg.bar", { "aria-hidden": "true" }, rectangles);
}

/**
 * Returns the use of a node's disk. A cache fills its disk by design, so only a shortage is shown as a problem.
 * @param {NonNullable<import("../types.js").Status["nodes"][number]["status"]>} status
 */
export function diskBar({ disk: { free_bytes: free, total_bytes: total }, blobs, shortage }) {
  const otherBytes = Math.max(0, total - free - blobs.bytes);
  const parts = bar(total, [blobs.bytes, shortage ? "bad" : "accent"], [otherBytes, "fetched"]);
  return h(
    "div.meter",
    null,
    parts,
    h("span", null, `${size(blobs.bytes)} cached, ${size(free)} free of ${size(total)}`),
  );
}

/**
 * Returns a table whose rows become cards on a narrow screen. The first cell of a row is its header.
 * @param {string} caption
 * @param {(Column | false)[]} columns
 * @param {Row[]} rows with a cell also for each column that is `false`
 */
export function table(caption, columns, rows) {
  return groupedTable(caption, columns, [{ key: "all", rows }]);
}

/**
 * Returns a table whose rows are in groups, each of which may have a title.
 * @param {string} caption
 * @param {(Column | false)[]} columns
 * @param {{key: string, title?: Child, rows: Row[]}[]} groups
 */
export function groupedTable(caption, columns, groups) {
  const kind = (/** @type {Column} */ column) => (column.isNumber ? ".number" : "");
  const head = columns.map(
    (column) =>
      column && h(`th${kind(column)}`, { scope: "col", "aria-sort": column.sort }, column.header ?? column.label),
  );
  const cell = (/** @type {Child} */ content, /** @type {number} */ at) => {
    const column = columns[at];
    if (!column) return null;
    if (at === 0) return h("th", { scope: "row" }, content);
    return h(`td${kind(column)}`, { "data-label": column.label }, h("div", null, content));
  };
  const colspan = columns.filter(Boolean).length;
  const bodies = groups.map(({ key, title, rows }) =>
    h(
      "tbody",
      { "data-key": key, class: title ? "group" : null },
      title && h("tr.title", null, h("th", { scope: "rowgroup", colspan }, title)),
      rows.map((row) => h("tr", { "data-key": row.key }, row.cells.map(cell))),
    ),
  );
  return h("table", null, h("caption", null, caption), h("thead", null, h("tr", null, head)), bodies);
}

/**
 * Returns a group of links of which one is selected.
 * @param {string} label
 * @param {([string, string, boolean] | false)[]} choices each with its text, its address, and whether it is selected
 */
export function switcher(label, choices) {
  const links = choices.map(
    (choice) => choice && h("a", { href: choice[1], "aria-current": choice[2] && "true" }, choice[0]),
  );
  return h("div.switcher", { role: "group", "aria-label": label }, links);
}

/**
 * Returns the period that the user has chosen, if any.
 * @param {Record<string, string>} parameters
 */
export function periodOf({ period = "" }) {
  return Object.hasOwn(PERIODS, period) ? period : null;
}

/**
 * @param {string} view
 * @param {string | null} current
 * @param {(string | null)[]} [periods] in which `null` lets the view choose
 */
export function periodSwitcher(view, current, periods = Object.keys(PERIODS)) {
  return switcher(
    "Period",
    periods.map((period) => [period ?? "Auto", link(view, { period }), period === current]),
  );
}

/**
 * Returns the links to the previous and the next page of a list.
 * @param {string} view
 * @param {Record<string, string>} parameters
 * @param {number} total
 */
export function pager(view, parameters, total) {
  const offset = Number(parameters.offset ?? 0);
  const to = (/** @type {number} */ start, /** @type {string} */ text) =>
    h("a.button", { href: link(view, { ...parameters, offset: start || null }), "data-key": text }, text);
  const lastPage = Math.floor(Math.max(0, total - 1) / PAGE_ROWS) * PAGE_ROWS;
  const range = `${number(offset + 1)}–${number(Math.min(total, offset + PAGE_ROWS))} of ${number(total)}`;
  return (
    (total > PAGE_ROWS || offset > 0) &&
    h(
      "div.pager",
      null,
      h("span.muted", null, offset < total && range),
      offset > 0 && to(Math.max(0, Math.min(lastPage, offset - PAGE_ROWS)), "Previous"),
      offset < lastPage && to(offset + PAGE_ROWS, "Next"),
    )
  );
}

/**
 * @param {string} name
 * @param {string} [repository] is left out of the text, but not for screen readers
 */
export function imageLink(name, repository) {
  const text = repository ? shortName(name.slice(repository.length)) : nameParts(name);
  return h(
    "a.name",
    { href: link("image", { name }), "data-row": true, "aria-label": repository && shortName(name) },
    text,
  );
}

/**
 * Returns the name of an image or a repository, with a muted registry, and with the places at which it may wrap.
 * @param {string} name
 */
export function nameParts(name) {
  const slash = name.indexOf("/") + 1;
  const segments = shortName(name.slice(slash))
    .split(/(?<=[/:@])/)
    .flatMap((segment) => [h("wbr", null), segment]);
  return [h("span.muted", null, name.slice(0, slash)), ...segments];
}

/** @param {string} name */
function shortName(name) {
  return shortDigest(name).replace(/(:sha256-\w{12})\w{52}/, "$1…");
}

/**
 * Returns the start of a digest, with a button that copies all of it.
 * @param {string} digest
 */
export function digestCell(digest) {
  return h("span.copyable", null, h("code", null, shortDigest(digest)), copyButton(digest, shortDigest(digest)));
}

/**
 * Returns the failure of a source registry, with its age.
 * @param {string} cause
 * @param {number | null} failedMsAgo
 */
export function failure(cause, failedMsAgo) {
  return [cause, failedMsAgo !== null && h("span.muted", null, ` (${duration(failedMsAgo)} ago)`)];
}

/**
 * Returns the problems of the cluster, which every view shows at its top.
 * @param {import("../types.js").Status} status
 */
export function problems(status) {
  const down = status.nodes.filter((node) => !node.status).map((node) => node.name);
  const degraded = status.nodes.filter((node) => node.state === "degraded").length;
  const storeProblem = status.object_store?.problem;
  const { ready, wanted = 0 } = status.proxies ?? {};
  /** @type {[unknown, Tone, string, string][]} */
  const all = [
    [ready === 0, "bad", "No proxy is ready.", "No pull reaches the cache."],
    [
      ready && ready < wanted,
      "warn",
      `${ready} of ${wanted} proxies are ready.`,
      "Pulls on the other nodes do not reach the cache.",
    ],
    [
      !status.quorum,
      "bad",
      "No quorum.",
      "Too few cache nodes are up to record new images. Cached images are still served.",
    ],
    [down.length, "warn", `${count(down.length, "cache node")} down:`, `${down.join(", ")}.`],
    [storeProblem, "warn", "Object store:", sentence(storeProblem?.message ?? "")],
    [
      degraded && status.quorum && !down.length && !storeProblem,
      "warn",
      `${count(degraded, "cache node")} degraded.`,
      "",
    ],
    [status.warnings.length, "warn", `${count(status.warnings.length, "warning")}.`, ""],
  ];
  const details = () => h("a", { href: link("nodes") }, "Show the nodes");
  const shown = all.filter(([applies]) => applies);
  const callouts = shown.map(([, tone, title, text]) =>
    callout(tone, h("strong", null, title), ` ${text} `, details()),
  );
  return h("div.problems", { role: "status" }, callouts);
}
