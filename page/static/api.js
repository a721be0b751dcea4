// Requests to the JSON API, and the addresses of views. Paths are relative, so the page also works below a prefix.

/** @typedef {Record<string, string | number | null | undefined>} Parameters */

/** A little longer than the server waits for an action. */
const TIMEOUT_MS = 55_000;

/** A request that would fail again. */
export class WrongRequest extends Error {}

let reading = new AbortController();
/**
 * The documents of this refresh, by path, so that a view and the banner share their requests.
 * @type {Map<string, ReturnType<typeof request>>}
 */
const documents = new Map();

/** Forgets the documents, and cancels the requests that are under way. A browser has only a few connections. */
export function cancelReading() {
  reading.abort();
  reading = new AbortController();
  documents.clear();
}

/**
 * Returns a document of the API. Throws an error with a text for people.
 * @template {keyof import("../types.js").Documents} Name
 * @param {Name} name
 * @param {Parameters} [parameters]
 * @returns {Promise<import("../types.js").Documents[Name]>}
 */
export function get(name, parameters = {}) {
  const path = `${name}${query(parameters)}`;
  const pending = documents.get(path) ?? request(path, { signal: reading.signal });
  documents.set(path, pending);
  return pending;
}

/**
 * Performs an action, and returns its result.
 * @param {string} verb
 * @param {string} image
 * @param {string} [value] the digest to freeze at, or the cool-down
 * @returns {Promise<{message: string}>}
 */
export function act(verb, image, value) {
  const headers = { "Content-Type": "application/json", "X-Kuik": "1" };
  return request("actions", { method: "POST", headers, body: JSON.stringify({ verb, image, value }) });
}

/**
 * Returns the Markdown of a page of the manual.
 * @param {string} path
 */
export async function manualPage(path) {
  const response = await send(path, { signal: reading.signal });
  if (!response.ok) throw new Error(`the server answered with ${response.status}`);
  return response.text();
}

/**
 * Returns the address of a view.
 * @param {string} view
 * @param {Parameters} [parameters]
 */
export function link(view, parameters = {}) {
  return `#/${view}${query(parameters)}`;
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/**
 * @param {string} path
 * @param {RequestInit} options
 */
async function request(path, options) {
  const response = await send(`api/v1/${path}`, options);
  const body = await response.json().catch(() => null);
  if ([400, 404].includes(response.status) && body?.error) throw new WrongRequest(body.error);
  if (!response.ok || body === null) throw new Error(body?.error ?? `the server answered with ${response.status}`);
  return body;
}

/**
 * @param {string} path
 * @param {RequestInit} options
 */
function send(path, options) {
  // The browser refuses to fetch an address with a login, which the user may have typed.
  const url = new URL(path, location.origin + location.pathname);
  const signal = AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), options.signal ?? []].flat());
  return fetch(url, { ...options, signal }).catch(() => {
    throw new Error("the server of this page does not respond");
  });
}

/** @param {Parameters} parameters */
function query(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value || value === 0);
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return text && `?${text}`;
}
