// The list of images: grouped by repository, or in one of the orders that compare single images.

import { get, link } from "../api.js";
import { copyButton } from "../clipboard.js";
import { h } from "../dom.js";
import { ago, count, number, sentence, size } from "../format.js";
import {
  badge,
  callout,
  empty,
  groupedTable,
  heading,
  imageLink,
  nameParts,
  OUTLOOKS,
  OVERDUE,
  PAGE_ROWS,
  pager,
  STALE,
  switcher,
  terms,
} from "../parts.js";

/** @typedef {import("../../types.js").ImageRow} ImageRow */

const RECENT_MS = 30_000;
/**
 * What each filter selects, unless its name says so.
 * @type {Map<string | undefined, string>}
 */
const FILTER_MEANINGS = new Map([
  ["at-risk", "Some pulls of these images would fail if their registry went down now."],
  ["held", "These tags do not follow their registry at present: they are frozen, or a new image is cooling down."],
  ["only-copy", "The registry has lost these images, or denies access to them. The cache has the only copy."],
  ["stale", "The registry did not confirm these tags at the last check, so pulls get the last known image."],
]);
/** @type {[string, string][]} */
const TERMS = [
  ["In an outage", "What new pods would get if the image’s registry went down now. The manual calls this the outlook."],
  ["Served", "Pulls would work."],
  ["One replica", "Pulls would work, but only one cache node has some of the image’s layers."],
  ["Older image", "The tag has moved, and some pods would get its previous image."],
  ["Bypassed", "The image is cached, but some pods pull it directly from its registry."],
  ["Would fail", "The cache lacks some of the image, or no pull reaches the cache."],
  ["Replicas", "How many cache nodes have the image. If its layers differ in that, the lowest number counts."],
  ["Pinned", "The cache keeps the image even if it is unused, or the cache is full."],
  ["Only copy", "The registry has lost the image, or denies access to it. It cannot be downloaded again."],
  ["Stale", STALE],
  ["Offline", "kuik is set never to contact the image’s registry."],
  ["Frozen", "The tag stays at one image, whatever its registry has."],
  ["Cooling down", "The tag has a new image, which pulls get only after a waiting time: the cool-down."],
  ["Overdue", OVERDUE],
];

/** @type {import("../../types.js").View} */
export async function images(parameters, pendingStatus) {
  // A list of problems begins with the worst.
  const order = parameters.sort ?? (["at-risk", "attention"].includes(parameters.only ?? "") ? "outlook" : "name");
  const [status, list] = await Promise.all([
    pendingStatus,
    get("images", { ...parameters, sort: order, grouped: "true", limit: PAGE_ROWS }),
  ]);
  const hasPods = status.environment === "kubernetes";
  const to = (/** @type {import("../api.js").Parameters} */ changes) =>
    link("images", { ...parameters, offset: null, ...changes });
  /** @type {(text: string, only: string) => [string, string, boolean]} */
  const filter = (text, only) => [text, to({ only }), (parameters.only ?? "") === only];
  /** @type {(label: string, sort: string, isAscending: boolean) => import("../parts.js").Column} */
  const sortable = (label, sort, isAscending) => {
    const isCurrent = order === sort;
    const isReversed = isCurrent && parameters.reverse === "true";
    const href = to({ sort, reverse: isCurrent && !isReversed ? "true" : null });
    const direction = isAscending === isReversed ? "descending" : "ascending";
    return { label, header: h("a", { href }, label), sort: isCurrent && direction, isNumber: !isAscending };
  };
  const columns = [
    sortable("Image", "name", true),
    sortable("In an outage", "outlook", true),
    hasPods && sortable("Pods", "pods", false),
    { label: "Replicas", isNumber: true },
    sortable("Size", "size", false),
    sortable("Last use", "last-use", false),
  ];
  const filters = [
    filter("All", ""),
    filter("At risk", "at-risk"),
    filter("Pinned", "pinned"),
    hasPods && filter("In use", "in-use"),
    hasPods && filter("Unused", "unused"),
    filter("Private", "private"),
    filter("Held", "held"),
    (list.summary.only_copies > 0 || parameters.only === "only-copy") && filter("Only copy", "only-copy"),
    parameters.only === "attention" && filter("Needs attention", "attention"),
    parameters.only === "stale" && filter("Stale", "stale"),
    parameters.only === "removed" && filter("Removed", "removed"),
  ];
  const found = list.total === list.summary.images ? "" : `${number(list.total)} of `;
  const when = list.loading ? "so far…" : listAge(list.listed_at_ms);
  const atRisk = list.summary.fails + list.summary.bypassed;
  const lead = [
    `${found}${count(list.summary.images, "image")} ${when}`,
    atRisk > 0 && [
      " · ",
      h("a.at-risk", { href: link("images", { only: "at-risk" }) }, `${number(atRisk)} would break in an outage`),
    ],
  ].flat();
  const groups =
    order === "name"
      ? byRepository(list.images, Number(parameters.offset ?? 0), list.total)
      : [{ key: "all", rows: list.images.map((image) => row(image)) }];
  const content = [
    heading("Images", lead, h("button.primary", { type: "button", "data-dialog": "warm" }, "Warm an image")),
    h(
      "div.toolbar",
      null,
      switcher("Filter", filters),
      parameters.registry &&
        h(
          "a.button",
          { href: to({ registry: null }), "aria-label": `Show all registries, not only ${parameters.registry}` },
          `${parameters.registry} ×`,
        ),
    ),
    FILTER_MEANINGS.has(parameters.only) && h("p.muted", null, FILTER_MEANINGS.get(parameters.only)),
    list.caveat && callout("warn", sentence(list.caveat)),
    h(
      "div.card.flush",
      null,
      list.images.length > 0 ? groupedTable("Images", columns, groups) : nothing(parameters, list.loading),
    ),
    pager("images", parameters, list.total),
    terms(TERMS),
  ];
  return { title: "Images", content, isLoading: list.loading };
}

/**
 * Returns `as of 40 s ago` for a list that is not recent, or else an empty text.
 * @param {number} listedAtMs
 */
export function listAge(listedAtMs) {
  return Date.now() - listedAtMs > RECENT_MS ? `as of ${ago(listedAtMs)}` : "";
}

/**
 * Returns the badges of an image besides its outlook.
 * @param {Omit<ImageRow, "name" | "repository" | "pods" | "replicas" | "in_store">} image
 */
export function marks(image) {
  return [
    image.outlook_reason?.includes("[Recalled]") && badge("Recalled", "bad"),
    image.pinned && badge("Pinned", "plain"),
    image.private && badge("Private", "plain"),
    image.only_copy ? badge("Only copy", "bad") : image.stale && badge("Stale", "plain"),
    image.offline && badge("Offline", "plain"),
    image.frozen && badge("Frozen", "warn"),
    image.overdue ? badge("Overdue", "warn") : image.cooling_down && badge("Cooling down", "plain"),
    image.removed && badge("Removed", "plain"),
    ...[...new Set(image.attachments.map(({ kind }) => kind))].map((kind) => badge(`With ${kind}`, "plain")),
  ];
}

/**
 * Groups one page of the list, which is in the order of names. A repository with a single image needs no title.
 * @param {ImageRow[]} images
 * @param {number} offset
 * @param {number} total
 */
function byRepository(images, offset, total) {
  const groups = [...Map.groupBy(images, (image) => image.repository)];
  return groups.map(([repository, members], at) => {
    if (members.length === 1) return { key: repository, rows: members.map((image) => row(image)) };
    const mayContinue = (at === 0 && offset > 0) || (at === groups.length - 1 && offset + images.length < total);
    const amount = `${count(members.length, "image")}${mayContinue ? " on this page" : ""}`;
    const title = h(
      "div.badges",
      null,
      h("span.name", null, nameParts(repository)),
      " ",
      h("span.muted", null, amount),
    );
    return { key: repository, title, rows: members.map((image) => row(image, repository)) };
  });
}

/**
 * @param {ImageRow} image
 * @param {string} [repository] that the title of the row's group names
 */
function row(image, repository) {
  const lastUse = image.used_at_ms === null ? "–" : ago(image.used_at_ms);
  const cells = [
    h(
      "div.badges",
      null,
      h("span.copyable", null, imageLink(image.name, repository), copyButton(image.name, image.name)),
      marks(image),
    ),
    [badge(...OUTLOOKS[image.outlook]), image.outlook_reason && h("p.muted", null, sentence(image.outlook_reason))],
    number(image.pods ?? 0),
    image.in_store ? "object store" : (image.replicas ?? "–"),
    image.size_bytes > 0 ? size(image.size_bytes) : "–",
    image.pods ? "in use" : lastUse,
  ];
  return { key: image.name, cells };
}

/**
 * @param {Record<string, string>} parameters
 * @param {boolean} isLoading
 */
function nothing({ query, only, registry, offset }, isLoading) {
  if (isLoading) return empty("Reading the list of images…");
  if (offset) return empty("The list ends before this page.");
  if (!query) return empty(only || registry ? "No image matches." : "No image is cached yet.");
  const isName = /^\S+$/.test(query.trim());
  return empty(
    "No cached image matches. ",
    isName && [
      h("a", { href: link("image", { name: query.trim() }), "data-row": true }, `Ask why ${query} is missing`),
      " or ",
    ],
    h("a", { href: link("removals", { query }) }, isName ? "search the removed images" : "Search the removed images"),
    ".",
  );
}
