// The pages of the manual that explain the views. They are part of the program, so they match its version and need no
// internet access.

import { link, manualPage, WrongRequest } from "../api.js";
import { h } from "../dom.js";
import { render } from "../markdown.js";
import { callout } from "../parts.js";

const GUIDE = "docs/guides/page.md";
/**
 * The page of the manual for each view.
 * @type {Record<string, string>}
 */
const PAGE_OF_VIEW = {
  overview: GUIDE,
  images: `${GUIDE}#find-an-image`,
  image: "docs/guides/pin-and-remove.md",
  nodes: "docs/guides/scale-and-drain.md",
  sources: "docs/runbooks/outage.md",
  removals: "docs/reference/retention.md",
  pulls: "docs/runbooks/recall.md",
  prefetches: "docs/guides/prefetch.md",
};
/** All pages that the program contains, as in `MANUAL` of src/assets.rs. */
const PAGES = new Set([
  ...Object.values(PAGE_OF_VIEW),
  "docs/guides/tags.md",
  "docs/reference/glossary.md",
  "docs/reference/traffic.md",
  "docs/runbooks/only-copy.md",
]);

/** @type {import("../../types.js").View} */
export async function manual({ page = GUIDE }, pendingStatus) {
  if (!PAGES.has(page)) throw new WrongRequest(`this program does not contain the page ${page} of the manual`);
  const blocks = render(await manualPage(page), (target, text) => reference(page, target, text));
  const isOnMachine = (await pendingStatus).environment === "machine";
  const content = [
    isOnMachine &&
      callout("plain", "This cache does not run on Kubernetes. Where the manual says “kubectl kuik”, type “kuik”."),
    h("article.card.manual", { "data-key": page }, blocks),
    h("p.muted", null, `This is ${page} of kuik’s manual. The whole manual is in kuik’s source and packages.`),
  ];
  return { title: blocks[0]?.textContent ?? "Manual", content };
}

/**
 * Returns the address of the manual's page for a view.
 * @param {string} view
 */
export function manualOfView(view) {
  return manualLink(PAGE_OF_VIEW[view] ?? GUIDE);
}

/**
 * Returns the address of a page of the manual.
 * @param {string} path in the repository, with or without an anchor
 */
export function manualLink(path) {
  const [page, section] = path.split("#");
  return link("manual", { page, section });
}

/**
 * Returns a link within the manual. For a page that the program does not contain, it names the page instead.
 * @param {string} from
 * @param {string} target
 * @param {import("../dom.js").Leaf[]} text
 */
function reference(from, target, text) {
  const url = new URL(target, `file:///${from}`);
  const page = url.protocol === "file:" ? url.pathname.slice(1) : target;
  if (PAGES.has(page)) return h("a", { href: manualLink(page + url.hash) }, text);
  return h("span", null, text, h("small.muted", null, ` (${page})`));
}
