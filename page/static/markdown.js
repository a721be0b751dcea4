// Turns a page of the manual into elements. It knows only the Markdown that the manual uses, and leaves out pictures.

import { h } from "./dom.js";
import { table } from "./parts.js";

/** @typedef {import("./dom.js").Leaf} Leaf */
/** @typedef {(target: string, text: Leaf[]) => Element} LinkBuilder */

const ITEM = /^ *(?:-|\d+\.) /m;
const BLOCKS = [
  /^ *```.*\n[\s\S]*?^ *```/, // code
  /^#+ .*/, // a heading
  /(?:^\|.*\n?)+/, // a table
  /^ *(?:-|\d+\.) .*(?:\n(?! *```|#+ |\|).+)*/, // a list
  /^.+(?:\n(?! *```|#+ |\||- |1\. ).+)*/, // a paragraph
];
const BLOCK = new RegExp(BLOCKS.map(({ source }) => source).join("|"), "gm");
const SPAN =
  /`(?<code>[^`]+)`|\*\*(?<strong>.+?)\*\*|\*(?<em>\w[^*]*)\*|(?<picture>!)?\[(?<text>[^\]]+)\]\((?<target>[^)]+)\)/gs;

/**
 * Returns the blocks of a page. A heading has its anchor, as on GitHub, in `data-anchor`.
 * @param {string} markdown
 * @param {LinkBuilder} link
 */
export function render(markdown, link) {
  return [...markdown.replaceAll("\r", "").matchAll(BLOCK)].map(([text]) => block(text.trimEnd(), link));
}

/**
 * @param {string} text
 * @param {LinkBuilder} link
 */
function block(text, link) {
  if (/^ *```/.test(text)) return h("pre", null, h("code", null, text.split("\n").slice(1, -1).join("\n")));
  const [, level, title] = /^(#+) (.*)/.exec(text) ?? [];
  if (level && title) {
    const anchor = title
      .toLowerCase()
      .replaceAll(" ", "-")
      .replace(/[^\w-]/g, "");
    return h(`h${level.length}`, { "data-anchor": anchor }, spans(title, link));
  }
  if (text.startsWith("|")) {
    const [labels = [], , ...rows] = text.split("\n").map((line) => line.split(/(?<!\\)\|/).slice(1, -1));
    const columns = labels.map((label) => ({ label: label.replaceAll("`", "").trim() }));
    const row = (/** @type {string[]} */ cells) => ({
      key: cells[0] ?? "",
      cells: cells.map((cell) => spans(cell, link)),
    });
    return table(columns.map(({ label }) => label).join(", "), columns, rows.map(row));
  }
  if (text.search(ITEM) === 0) {
    const items = text
      .split(ITEM)
      .slice(1)
      .map((item) => h("li", null, spans(item, link)));
    return h(/^ *-/.test(text) ? "ul" : "ol", null, items);
  }
  return h("p", null, spans(text, link));
}

/**
 * @param {string} markdown
 * @param {LinkBuilder} link
 * @returns {Leaf[]}
 */
function spans(markdown, link) {
  /** @type {Leaf[]} */
  const all = [];
  let end = 0;
  for (const match of markdown.matchAll(SPAN)) {
    const { code, strong, em, picture, text, target } = match.groups ?? {};
    all.push(markdown.slice(end, match.index));
    if (code) all.push(h("code", null, code));
    else if (strong) all.push(h("strong", null, spans(strong, link)));
    else if (em) all.push(h("em", null, em));
    else if (text && target && !picture) all.push(link(target, spans(text, link)));
    end = match.index + match[0].length;
  }
  return [...all, markdown.slice(end)];
}
