// The cache nodes and the object store: their health, their space, their load, and whether a node may be stopped.

import { h } from "../dom.js";
import { count, duration, number, percent, sentence, shortDigest, size } from "../format.js";
import { badge, bar, callout, card, diskBar, heading, table, terms } from "../parts.js";

/** @typedef {import("../../types.js").Status} Status */

/** @type {Record<Status["nodes"][number]["state"], [string, import("../parts.js").Tone]>} */
export const STATES = {
  ok: ["OK", "good"],
  degraded: ["Degraded", "warn"],
  failing: ["Not ready", "bad"],
  unreachable: ["Unreachable", "bad"],
};
/** @type {Record<string, string>} */
const HOMES = {
  store: "in the object store; the disks are a cache",
  both: "in the object store and on the disks",
  nodes: "on the disks",
};
/** Number of downloads that are listed. */
const DOWNLOADS_MAX = 10;

/** @type {import("../../types.js").View} */
export async function nodes(_parameters, pendingStatus) {
  const status = await pendingStatus;
  const { backlog } = status;
  const columns = [
    { label: "Node" },
    { label: "State" },
    { label: "Disk" },
    { label: "Blobs", isNumber: true },
    { label: "Replicas", isNumber: true },
    { label: "Sending", isNumber: true },
    { label: "May it be stopped?" },
  ];
  const shortages = status.nodes.flatMap((node) => node.status?.shortage ?? []);
  const missingBytes = Math.max(0, ...shortages.map((shortage) => shortage.missing_bytes));
  const irreplaceable = status.nodes.find((node) => node.status?.irreplaceable)?.status?.irreplaceable;
  const content = [
    heading("Nodes", `${count(status.nodes.length, "cache node")}; ${tolerance(status)}`),
    ...status.warnings.map((warning) => callout("warn", warning)),
    missingBytes > 0 &&
      callout(
        "bad",
        h("strong", null, "The images in use do not fit."),
        ` A cache node needs about ${size(missingBytes)} more space.`,
      ),
    irreplaceable &&
      callout(
        "plain",
        h(
          "strong",
          null,
          `${count(irreplaceable.count, "image")} (${size(irreplaceable.bytes)}) cannot be fetched again.`,
        ),
        " These images are unused, but they stay because their registry has lost them, denies access, or does not answer.",
      ),
    backlog && backlog.left > 0 && callout("plain", h("strong", null, sentence(backlog.work)), ` ${backlog.detail}`),
    h("div.card.flush", null, table("Cache nodes", columns, status.nodes.map(row))),
    status.object_store && objectStore(status.object_store),
    downloads(status),
    terms([
      ["Cache node", "One of the servers that store the images. It is not a node of Kubernetes."],
      ["Blobs", "The layers and configurations of images that the cache node stores."],
      ["Replicas", "How many blobs the cache node has, of the blobs that it should have."],
      ["Quorum", "A majority of the cache nodes. It is needed to record new images, but not to serve cached images."],
      [
        "Leader",
        "The cache node that coordinates the changes to the list of images. The followers copy these changes.",
      ],
    ]),
  ];
  return { title: "Nodes", content };
}

/**
 * Says how many more nodes may fail.
 * @param {Status} status
 */
export function tolerance({ quorum, failure_tolerance: spare, shared_machine: shared }) {
  if (!quorum) return "no quorum";
  if (shared) return `machine ${shared.machine} must not fail`;
  if (spare === null) return "with a quorum";
  return spare ? `${spare} may fail` : "none may fail";
}

/**
 * Returns the running downloads, if there are any.
 * @param {Status} status
 */
export function downloads({ fills }) {
  const columns = [
    { label: "Repository" },
    { label: "Blob" },
    { label: "Node" },
    { label: "From" },
    { label: "Progress" },
  ];
  const rows = fills.slice(0, DOWNLOADS_MAX).map((fill) => {
    const total = fill.bytes_total ?? 0;
    const text = total > 0 ? `${percent(fill.bytes_done, total)} of ${size(total)}` : size(fill.bytes_done);
    const cells = [
      fill.repository,
      h("code", null, shortDigest(fill.digest)),
      fill.node,
      { upstream: "source registry", store: "object store" }[fill.source] ?? fill.source,
      h("div.meter", null, bar(total, [fill.bytes_done, "accent"]), h("span", null, text)),
    ];
    return { key: `${fill.node} ${fill.digest}`, cells };
  });
  return (
    rows.length > 0 &&
    card("Downloads", h("span.muted", null, `${number(fills.length)} running`), table("Downloads", columns, rows))
  );
}

/** @param {Status["nodes"][number]} node */
function row({ name, state, status, error, lag, may_stop: mayStop, lost_volume: lost }) {
  const remarks = lost
    ? [`its volume is on ${lost.machine}, which has left the cluster; to replace it: ${lost.replacement}`]
    : (status?.degraded ?? [error]);
  const { expected = 0, missing = 0 } = status?.copies ?? {};
  const replicas = status?.is_counting
    ? "counting"
    : `${number(Math.max(0, expected - missing))} of ${number(expected)}`;
  const cells = [
    [
      h("span.name", { tabindex: -1, "data-row": true }, name),
      status && h("p.muted", null, status.role, lag ? `, ${count(lag, "change")} behind` : null),
    ],
    [badge(...STATES[state]), ...remarks.map((remark) => h("p.muted", null, remark))],
    status ? diskBar(status) : "–",
    status ? number(status.blobs.count) : "–",
    status ? replicas : "–",
    status?.load ? sending(status.load) : "–",
    [mayStop.safe ? badge("Yes", "good") : badge("No", "bad"), h("p.muted", null, sentence(mayStop.reason))],
  ];
  return { key: name, cells };
}

/** @param {NonNullable<NonNullable<Status["nodes"][number]["status"]>["load"]>} load */
function sending({ readers, sent_bytes: total, sent_bytes_per_second: rate, queued_fills: queued }) {
  return [
    `${size(rate)}/s`,
    readers > 0 ? h("p.muted", null, count(readers, "reader")) : null,
    h("p.muted", null, `${size(total)} sent`),
    queued > 0 ? h("p.muted", null, `${count(queued, "download")} waiting`) : null,
  ];
}

/** @param {NonNullable<Status["object_store"]>} store */
function objectStore({ url, home, objects, waiting, saved_ms_ago: savedMsAgo, problem }) {
  const all = [
    ["Bucket", url ?? "not configured"],
    ["Blobs are kept", HOMES[home] ?? home],
    ["Stored", `${size(objects.bytes)} in ${count(objects.count, "blob")}`],
    ["To upload", waiting > 0 && count(waiting, "blob")],
    ["Metadata saved", savedMsAgo !== null && `${duration(savedMsAgo)} ago`],
    ["Problem", problem?.message],
  ];
  const rows = all.map(([name, value]) => (value ? h("div", null, h("dt", null, name), h("dd", null, value)) : null));
  return card("Object store", problem ? badge(problem.kind, "bad") : badge("OK", "good"), h("dl.facts", null, rows));
}
