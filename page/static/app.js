// Shows the view that the address names, and keeps it up to date while the tab is visible.

import { listenForActions } from "./actions.js";
import { cancelReading, get, link, messageOf, WrongRequest } from "./api.js";
import { byId, h, update } from "./dom.js";
import { sentence } from "./format.js";
import { listenForKeys } from "./keys.js";
import { fetchOutage, showOutage } from "./outage.js";
import { callout, problems } from "./parts.js";
import { image } from "./views/image.js";
import { images } from "./views/images.js";
import { manual, manualOfView } from "./views/manual.js";
import { nodes } from "./views/nodes.js";
import { overview } from "./views/overview.js";
import { prefetches } from "./views/prefetches.js";
import { pulls } from "./views/pulls.js";
import { removals } from "./views/removals.js";
import { sources } from "./views/sources.js";

const REFRESH_MS = 3000;
/** The pause while a list is still loading, and after a failure. */
const RETRY_MS = 700;
const SEARCH_DELAY_MS = 150;
/** A view stays for this many failed refreshes, so that one lost request does not cost the user's place. */
const FAILURES_IGNORED = 1;
/** @type {Map<string, import("../types.js").View>} */
const VIEWS = new Map(Object.entries({ overview, images, image, nodes, sources, removals, pulls, prefetches, manual }));

const main = byId("main", HTMLElement);
const search = byId("search", HTMLInputElement);
let [timer, searchTimer, latestRefresh, failures] = [0, 0, 0, 0];
/** The address whose view is on the screen. */
let shown = { name: "", hash: "" };

function route() {
  const [name = "", query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  return { name: VIEWS.has(name) ? name : "overview", parameters: Object.fromEntries(new URLSearchParams(query)) };
}

async function refresh() {
  clearTimeout(timer);
  const [own, hash, { name, parameters }] = [++latestRefresh, location.hash, route()];
  let pause = REFRESH_MS;
  cancelReading();
  document.body.classList.toggle("waiting", hash !== shown.hash || !shown.name);
  try {
    const status = get("status");
    const view = (VIEWS.get(name) ?? overview)(parameters, status);
    // The view of the nodes must also work while they cannot list their images, which the banner needs.
    const [page, known, outage] = await Promise.all([view, status, fetchOutage().catch(() => null)]);
    if (own !== latestRefresh) return;
    showOutage(outage);
    show(name, hash, page.title, h("div", null, problems(known), page.content));
    const versions = new Set(known.nodes.flatMap((node) => node.status?.version ?? []));
    const suffix = [...versions].map((version) => ` · ${version}`);
    update(byId("cluster", HTMLElement), h("p", null, h("strong", null, known.name), suffix));
    const hasPrefetches = known.environment === "kubernetes";
    byId("prefetches", HTMLElement).hidden = !hasPrefetches;
    byId("last-view", HTMLElement).textContent = hasPrefetches ? "7" : "6";
    byId("updated", HTMLElement).textContent = `Updated at ${new Date().toLocaleTimeString("en-GB")}`;
    failures = 0;
    if (page.isLoading) pause = RETRY_MS;
  } catch (error) {
    if (own !== latestRefresh) return;
    if (++failures > FAILURES_IGNORED || shown.hash !== hash || !shown.name) showFailure(name, hash, error);
    else pause = RETRY_MS;
  }
  document.body.classList.remove("waiting");
  timer = setTimeout(() => document.hidden || refresh(), pause);
}

/**
 * @param {string} name
 * @param {string} hash
 * @param {unknown} error
 */
function showFailure(name, hash, error) {
  const [title, next] =
    error instanceof WrongRequest
      ? ["Not found", h("a", { href: link("images") }, "Show all images")]
      : ["No data", "The page keeps trying."];
  showOutage(null);
  show(name, hash, title, h("div", null, h("h1", null, title), callout("bad", sentence(messageOf(error)), " ", next)));
}

/**
 * @param {string} name
 * @param {string} hash
 * @param {string} title
 * @param {Element} content
 */
function show(name, hash, title, content) {
  const before = shown;
  shown = { name, hash };
  document.title = `${title} · kuik`;
  if (before.name !== name) main.replaceChildren();
  update(main, content);
  byId("manual", HTMLAnchorElement).href = manualOfView(name);
  for (const tab of document.querySelectorAll("nav a[data-view]")) {
    tab.ariaCurrent = tab.getAttribute("data-view") === (name === "image" ? "images" : name) ? "page" : null;
  }
  if (document.activeElement === search || before.hash === hash) return;
  search.value = route().parameters.query ?? "";
  const page = (/** @type {string} */ address) => /offset=\d+|page=[^&]+/.exec(address)?.[0];
  if (before.name && (before.name !== name || page(before.hash) !== page(hash))) {
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  const { section } = route().parameters;
  if (section) main.querySelector(`[data-anchor="${CSS.escape(section)}"]`)?.scrollIntoView();
}

/** Searches the list that is shown, or else the images. */
function applySearch() {
  clearTimeout(searchTimer);
  const { name, parameters } = route();
  if (["images", "removals", "pulls"].includes(name)) {
    location.replace(link(name, { ...parameters, query: search.value, offset: null }));
  } else {
    location.hash = link("images", { query: search.value });
  }
}

function listenForTheme() {
  const [button, root] = [byId("theme", HTMLButtonElement), document.documentElement];
  const system = matchMedia("(prefers-color-scheme: dark)");
  const isDark = () => root.dataset.theme === "dark" || (root.dataset.theme !== "light" && system.matches);
  const mark = () => button.setAttribute("aria-pressed", String(isDark()));
  button.addEventListener("click", () => {
    // The theme of the system needs no choice, so the page follows the system again.
    const wantsDark = !isDark();
    root.dataset.theme = wantsDark === system.matches ? "system" : wantsDark ? "dark" : "light";
    mark();
    localStorage.setItem("kuik.theme", root.dataset.theme);
  });
  system.addEventListener("change", mark);
  mark();
}

search.value = route().parameters.query ?? "";
search.addEventListener("input", () => {
  clearTimeout(searchTimer);
  searchTimer = setTimeout(applySearch, SEARCH_DELAY_MS);
});
byId("skip", HTMLButtonElement).addEventListener("click", () => main.focus());
addEventListener("hashchange", refresh);
document.addEventListener("visibilitychange", () => document.hidden || refresh());
listenForTheme();
listenForKeys(search, main, async () => {
  applySearch();
  // The change of the address starts a refresh, which the next refresh replaces.
  await new Promise((resolve) => setTimeout(resolve));
  await refresh();
});
listenForActions(refresh);
refresh();
