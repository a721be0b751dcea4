// The buttons that copy a name, a digest or a command.

import { h } from "./dom.js";

/**
 * Returns a button that copies `text`.
 * @param {string} text
 * @param {string} what completes the label "Copy …" for screen readers
 */
export function copyButton(text, what) {
  const shape = h("path", { d: "M5.5 5.5h8v8h-8zM10.5 3.5v-1h-8v8h1" });
  const icon = h("svg", { viewBox: "0 0 16 16", width: 15, height: 15, "aria-hidden": "true" }, shape);
  return h("button.copy", { type: "button", "data-copy": text, "aria-label": `Copy ${what}`, title: "Copy" }, icon);
}

/**
 * Returns a command with a button that copies it.
 * @param {string} text
 */
export function command(text) {
  return h("span.copyable", null, h("code.command", null, text), copyButton(text, "the command"));
}

/**
 * Puts a text on the clipboard, and returns whether the browser allowed that.
 * @param {string} text
 */
export async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    // A page that comes over plain HTTP from another machine has no `navigator.clipboard`.
    return copyBySelection(text);
  }
}

/** @param {string} text */
function copyBySelection(text) {
  const focused = document.activeElement;
  const field = Object.assign(document.createElement("textarea"), { value: text, readOnly: true, className: "unseen" });
  document.body.append(field);
  field.select();
  const isCopied = document.execCommand("copy");
  field.remove();
  if (focused instanceof HTMLElement) focused.focus({ preventScroll: true });
  return isCopied;
}
