// The images that were removed from the cache, and why.

import { get, link } from "../api.js";
import { h } from "../dom.js";
import { ago, capitalize, count, sentence } from "../format.js";
import { badge, callout, empty, heading, imageLink, PAGE_ROWS, pager, table } from "../parts.js";

/** @type {import("../../types.js").View} */
export async function removals(parameters, pendingStatus) {
  const [status, list, waiting] = await Promise.all([
    pendingStatus,
    get("removals", { ...parameters, limit: PAGE_ROWS }),
    get("images", { only: "removed", limit: 0 }),
  ]);
  const waitingLink = h("a", { href: link("images", { only: "removed" }) }, count(waiting.total, "removed image"));
  const except = status.environment === "kubernetes" ? ", except for private images" : "";
  const columns = [{ label: "Image" }, { label: "Why" }, { label: "When", isNumber: true }];
  const rows = list.removals.map(({ image, at_ms: atMs, reason, explanation }) => {
    const why = badge(capitalize(reason), reason === "evicted" ? "warn" : "plain");
    return {
      key: `${image} ${atMs}`,
      cells: [imageLink(image), h("div.badges", null, why, sentence(explanation)), ago(atMs)],
    };
  });
  const nothing = empty(parameters.query ? "No removed image matches." : "No image has been deleted yet.");
  const content = [
    heading("Removed images", `The last 10,000 removals and their reasons${except}`),
    waiting.total > 0 && callout("plain", "Not deleted yet, and served until the grace period ends: ", waitingLink),
    h("div.card.flush", null, rows.length > 0 ? table("Removed images", columns, rows) : nothing),
    pager("removals", parameters, list.total),
  ];
  return { title: "Removed images", content };
}
