// Numbers, sizes and times for people, in the same units as the command line.

const NUMBER = new Intl.NumberFormat("en");
const LIST = new Intl.ListFormat("en-GB");
const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** @param {number} value */
export function number(value) {
  return NUMBER.format(value);
}

/**
 * Returns `1 pod` or `1,200 pods`.
 * @param {number} value
 * @param {string} noun
 */
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/**
 * Returns `a, b and c`.
 * @param {string[]} items
 */
export function enumerate(items) {
  return LIST.format(items);
}

/** @param {number} bytes */
export function size(bytes) {
  let [value, unit] = [bytes, 0];
  while (value >= 1024 && unit < SIZE_UNITS.length - 1) [value, unit] = [value / 1024, unit + 1];
  return `${unit === 0 ? value : (Math.floor(value * 10) / 10).toFixed(1)}\u00a0${SIZE_UNITS[unit]}`;
}

/**
 * Rounds down, so that only all is 100 %.
 * @param {number} part
 * @param {number} total
 */
export function percent(part, total) {
  return total > 0 ? `${Math.floor((part * 100) / total)}\u00a0%` : "–";
}

/** @param {import("../types.js").Traffic} traffic */
export function hitRate(traffic) {
  return percent(traffic.hits, traffic.hits + traffic.misses);
}

/** @param {number} milliseconds */
export function duration(milliseconds) {
  const seconds = Math.max(0, Math.floor(milliseconds / 1000));
  if (seconds < 120) return `${seconds}\u00a0s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}\u00a0min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3600)}\u00a0h`;
  return `${Math.floor(seconds / 86_400)}\u00a0d`;
}

/** @param {number} atMs milliseconds since 1970 */
export function ago(atMs) {
  return `${duration(Date.now() - atMs)} ago`;
}

/**
 * Returns a digest, or a name with a digest, without most of its digits.
 * @param {string} text
 */
export function shortDigest(text) {
  return text.replace(/(sha\d+:[0-9a-f]{12})[0-9a-f]+$/, "$1");
}

/** @param {string} text */
export function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Returns a part of a sentence as a sentence. A host or an image at its start keeps its spelling.
 * @param {string} text
 */
export function sentence(text) {
  const capitalized = /^[a-z]+[ ,]/.test(text) ? capitalize(text) : text;
  return /[.!?]$/.test(text) ? capitalized : `${capitalized}.`;
}
