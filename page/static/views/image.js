// One image: whether it is cached and why, who uses it, and where its blobs are.

import { get, link } from "../api.js";
import { command, copyButton } from "../clipboard.js";
import { h } from "../dom.js";
import { ago, count, duration, sentence, shortDigest, size } from "../format.js";
import {
  badge,
  callout,
  card,
  digestCell,
  failure,
  imageLink,
  ONLY_COPY_REASONS,
  OUTLOOKS,
  OVERDUE,
  STALE,
  table,
} from "../parts.js";
import { history } from "./history.js";
import { marks } from "./images.js";
import { manualLink } from "./manual.js";

/** @typedef {import("../../types.js").ImageDetails} ImageDetails */
/** @typedef {import("../dom.js").Child} Child */

/** @type {Record<string, string>} */
const ORIGINS = { upstream: "source registry", parent: "parent cache", store: "object store" };
/** @type {Record<import("../../types.js").Outlook, string>} */
const VERDICTS = {
  fails: "pulls would fail",
  bypassed: "some pulls would fail",
  unknown: "new pods might not get it",
  older: "some pods would get an older image",
  one_replica: "pulls would depend on one cache node",
  served: "it would still be served",
};
/**
 * What to do about the most common reasons why a pod is not rewritten.
 * @type {Record<string, string>}
 */
const REMEDIES = {
  NoGrant:
    "Give the pod a pull secret for this repository, or add an access rule for its namespace. Then recreate the pod.",
  NeedsCredentials:
    "Give the pod a pull secret that works, or add an access rule with credentials. Then recreate the pod.",
  SourceUnreachable: "Check the settings for this registry in the chart’s upstream.hosts, then recreate the pod.",
  PullPolicyAlways: "The chart’s value controllers.webhook.ignorePullPolicyAlways decides this.",
};

/** @type {import("../../types.js").View} */
export async function image({ name }, pendingStatus) {
  const [status, details] = await Promise.all([pendingStatus, get("image", { name })]);
  const [, tone] = OUTLOOKS[details.outlook];
  const reason = details.outlook_reason ?? "the cache has all of it";
  const frozen = details.history?.frozen ?? false;
  const isCoolingDown = Boolean(details.history?.held_back) && !frozen;
  const content = [
    h("p.back", null, h("a", { href: link("images") }, "All images")),
    h(
      "div.heading",
      null,
      h(
        "div.badges",
        null,
        h("div.copyable", null, h("h1.name", null, shortDigest(details.image)), copyButton(details.image, "the name")),
        marks({ ...details, frozen, cooling_down: isCoolingDown, overdue: details.history?.overdue ?? false }),
      ),
      buttons(details),
    ),
    callout(
      tone,
      h("strong", null, `If its registry went down now, ${VERDICTS[details.outlook]}.`),
      ` ${sentence(reason)}`,
    ),
    ...notes(details, status.environment === "kubernetes" ? "kubectl kuik" : "kuik"),
    h("div.pair", null, details.digest !== null && facts(details), users(details)),
    details.history && history(details.image, details.history),
    ...details.manifests.filter((manifest) => manifest.blobs.length > 0).map(blobs),
  ];
  return { title: details.image, content };
}

/** @param {ImageDetails} details */
function buttons({ image, digest, pinned, removed, why_it_stays: whyItStays, cached_image: object }) {
  const isKnown = digest !== null || object !== null;
  /** @type {(key: string, verb: string, text: string, more?: import("../dom.js").Attributes) => Element} */
  const button = (key, verb, text, more) =>
    h("button", { type: "button", "data-key": key, "data-verb": verb, "data-image": image, ...more }, text);
  return h(
    "div.buttons",
    null,
    button("warm", "warm", "Warm", { class: !isKnown && "primary", title: "Download the image into the cache now" }),
    pinned
      ? button("pin", "unpin", "Unpin")
      : button("pin", "pin", "Pin", { title: "Keep the image even if it is unused, or the cache is full" }),
    isKnown &&
      !image.includes("@") &&
      button("check", "check", "Check now", { title: "Ask the registry whether the tag has moved" }),
    isKnown &&
      !removed &&
      button("remove", "remove", "Remove", {
        class: "caution",
        "aria-disabled": whyItStays && "true",
        title: whyItStays && `It ${whyItStays}`,
      }),
  );
}

/**
 * Returns what is unusual about the image.
 * @param {ImageDetails} details
 * @param {string} program with which the user reaches this cache
 */
function notes(details, program) {
  const {
    removal,
    source_trouble: trouble,
    missing_at_ms: missingAt,
    did_you_mean: similar,
    only_copy: onlyCopy,
  } = details;
  /** @type {(tone: import("../parts.js").Tone, title: string, ...text: Child[]) => Element} */
  const note = (tone, title, ...text) => callout(tone, h("strong", null, title), " ", ...text);
  const notRewritten = (details.cached_image?.not_rewritten.reasons ?? []).map(
    ({ reason, message, count: pods, pods: named }) =>
      note(
        "warn",
        `Not rewritten in ${count(pods, "pod")} (${reason}).`,
        sentence(message),
        h(
          "p",
          null,
          named.map((pod) => h("code", null, pod.name)),
        ),
        h(
          "p",
          null,
          Object.hasOwn(REMEDIES, reason)
            ? REMEDIES[reason]
            : "kuik points a pod at the cache only when the pod is created. Remove the reason, then recreate the pod.",
        ),
      ),
  );
  return [
    onlyCopy &&
      note(
        "bad",
        "The cache has the only copy.",
        `${ONLY_COPY_REASONS[onlyCopy.reason]} `,
        onlyCopy.since_ms && `That began ${ago(onlyCopy.since_ms)}. `,
        "Pulls through the cache work, and direct pulls fail. ",
        details.pinned
          ? "The image is pinned, so even a full cache keeps it. "
          : "By default such an image never expires, but a full cache may evict it while it is unused. Pin it to prevent that. ",
        h("a", { href: manualLink("docs/runbooks/only-copy.md") }, "What else to do"),
        h(
          "p",
          null,
          "A registry may have deleted an image on purpose, such as malware. ",
          h("a", { href: manualLink("docs/runbooks/recall.md") }, "Recall such an image"),
        ),
        h(
          "p",
          null,
          "Save all such images to a file: ",
          command(`${program} save --cached --only only-copy -o only-copies.tar`),
        ),
      ),
    details.stale && !onlyCopy && note("plain", "Stale.", STALE),
    details.history?.overdue && note("warn", "Overdue.", OVERDUE),
    details.caveat && callout("warn", sentence(details.caveat)),
    removal && note("plain", `Removed ${ago(removal.at_ms)}.`, sentence(details.removal_explanation ?? "")),
    details.removed &&
      note("warn", "Removed.", "It is deleted after the grace period, unless it is pulled before then."),
    trouble &&
      note(
        "warn",
        "Its registry failed:",
        failure(trouble, details.source_failed_ms_ago),
        details.advice && h("p", null, details.advice),
      ),
    missingAt !== null &&
      !onlyCopy &&
      note("warn", "Its registry does not have it.", `The registry said so ${ago(missingAt)}.`),
    similar.length > 0 &&
      note("plain", "Did you mean", ...similar.flatMap((name, at) => [at > 0 && " or ", imageLink(name)]), "?"),
    ...notRewritten,
  ];
}

/** @param {ImageDetails} details */
function facts(details) {
  const cached = details.manifests.filter((manifest) => manifest.cached && manifest.platform);
  const expiresAt = details.cached_image?.expires_at;
  const { peer_bytes: fromPeers, cache_node_bytes: fromCache } = details.exchanged;
  /** @type {[string, Child][]} */
  const all = [
    ["Pull", details.pull_name && command(`docker pull ${details.pull_name}`)],
    ["Digest", details.digest && wholeDigest(details.digest, "the digest")],
    ["Moved to", details.source_digest && wholeDigest(details.source_digest, "the new digest")],
    ["Size", details.size_bytes > 0 && size(details.size_bytes)],
    ["Platforms", cached.map((manifest) => manifest.platform).join(", ")],
    [
      "Attached",
      details.attachments.length > 0 && details.attachments.map(({ name }) => h("p", null, imageLink(name))),
    ],
    ["Checked", details.checked_at_ms && `${ago(details.checked_at_ms)} at its registry`],
    ["Last use", !details.cached_image?.used_by.count && details.used_at_ms && ago(details.used_at_ms)],
    ["Expires", details.pinned ? "never" : expiresAt && `in ${duration(Date.parse(expiresAt) - Date.now())}`],
    [
      "Peer exchange",
      fromPeers > 0 && `Nodes got ${size(fromPeers)} from each other, and ${size(fromCache)} from cache nodes.`,
    ],
    ["State", sentence(details.reason)],
  ];
  return card("Details", null, factList(all));
}

/**
 * @param {string} digest
 * @param {string} what
 */
function wholeDigest(digest, what) {
  return h("span.copyable", null, h("code", null, digest), copyButton(digest, what));
}

/** @param {ImageDetails} details */
function users({ cached_image: object }) {
  if (!object) return null;
  const { count: pods, pods: named, workloads } = object.used_by;
  const more = pods > named.length && `and ${pods - named.length} more`;
  /** @type {[string, Child][]} */
  const all = [
    ["Workloads", workloads.length > 0 && workloads.map(({ kind, name }) => h("code", null, `${kind} ${name}`))],
    ["Pods", pods > 0 ? [...named.map((pod) => h("code", null, pod.name)), more] : "none"],
    ["CachedImage", h("code", null, object.name)],
  ];
  return card("Used by", null, factList(all));
}

/** @param {[string, Child][]} all of which those without a value are left out */
function factList(all) {
  const rows = all.map(([name, value]) =>
    value ? h("div", { "data-key": name }, h("dt", null, name), h("dd", null, value)) : null,
  );
  return h("dl.facts", null, rows);
}

/** @param {ImageDetails["manifests"][number]} manifest */
function blobs(manifest) {
  const columns = [
    { label: "Blob" },
    { label: "Size", isNumber: true },
    { label: "Stored on" },
    { label: "Came from" },
  ];
  const rows = manifest.blobs.map((blob) => {
    const replicas = blob.nodes.filter((node) => node.here && node.source);
    replicas.sort((one, other) => (one.fetched_at_ms ?? 0) - (other.fetched_at_ms ?? 0));
    // A node that copies a blob during its download may record it before the node that fetched it.
    const first = replicas.find((node) => ORIGINS[node.source ?? ""]) ?? replicas[0];
    const holders = blob.held_by.map((name) => badge(ORIGINS[name] ?? name.replace(/^.*-(\d+)$/, "node-$1"), "plain"));
    // Most nodes only say where a replica belongs.
    const causes = blob.nodes.flatMap((node) => /^fill in progress|(?<=: ).*/.exec(node.reason ?? "")?.[0] ?? []);
    const why = [...new Set(causes)].join("; ");
    const cells = [
      digestCell(blob.digest),
      size(blob.size_bytes),
      holders.length > 0 ? h("div.badges", null, holders) : [badge("Missing", "bad"), h("p.muted", null, why)],
      first?.source
        ? `${ORIGINS[first.source] ?? first.source}${first.fetched_at_ms ? `, ${ago(first.fetched_at_ms)}` : ""}`
        : "–",
    ];
    return { key: blob.digest, cells };
  });
  const stored = manifest.blobs.filter((blob) => blob.held_by.length > 0).length;
  const title = manifest.platform ? `Blobs for ${manifest.platform}` : "Blobs";
  return card(
    title,
    h("span.muted", null, `${stored} of ${manifest.blobs.length} stored`),
    table(title, columns, rows),
  );
}
