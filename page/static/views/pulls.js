// Who has pulled which image.

import { get } from "../api.js";
import { h } from "../dom.js";
import { ago, sentence } from "../format.js";
import { empty, heading, imageLink, PAGE_ROWS, table } from "../parts.js";

const ORIGINS = new Map([
  ["cache", "Cache"],
  ["stale", "Cache, not confirmed"],
  ["registry", "Registry"],
  ["fallback", "Registry, without the cache"],
]);

/** @type {import("../../types.js").View} */
export async function pulls({ query }) {
  const list = await get("pulls", { query, limit: PAGE_ROWS });
  const columns = [
    { label: "Image" },
    { label: "Digest" },
    { label: "Client" },
    { label: "From" },
    { label: "Pulls", isNumber: true },
    { label: "Last pull", isNumber: true },
  ];
  const rows = list.pulls.map(({ client, repository, tag, digest, from, count, last_ms: lastMs }) => ({
    key: `${client} ${repository} ${digest}`,
    cells: [
      imageLink(tag ? `${repository}:${tag}` : `${repository}@${digest}`),
      h("code", { title: digest }, digest.slice(0, "sha256:".length + 12)),
      client,
      ORIGINS.get(from) ?? from,
      String(count),
      ago(lastMs),
    ],
  }));
  const nothing = empty(query ? "No pull matches." : "No image has been pulled yet.");
  const content = [
    heading("Pulls", "Who has pulled which image. Search for a name, a digest or a client."),
    h("div.card.flush", null, rows.length > 0 ? table("Pulls", columns, rows) : nothing),
    list.truncated && h("p.muted", null, `These are the latest ${PAGE_ROWS}. Search to find earlier pulls.`),
    list.gaps.length > 0 && h("p.muted", null, sentence(list.gaps.join("; "))),
  ];
  return { title: "Pulls", content };
}
