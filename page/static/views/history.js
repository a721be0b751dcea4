// The history of a tag, with the buttons that freeze it, roll it back, and give it a cool-down.

import { h } from "../dom.js";
import { ago, duration, shortDigest } from "../format.js";
import { badge, card, digestCell, table } from "../parts.js";

/** @typedef {import("../../types.js").TagHistory} TagHistory */

/**
 * @param {string} image
 * @param {TagHistory} tag
 */
export function history(image, tag) {
  /** @type {(key: string, text: string, more: import("../dom.js").Attributes) => Element} */
  const button = (key, text, more) =>
    h("button", { type: "button", "data-key": key, "data-image": image, ...more }, text);
  const [current] = tag.versions;
  // As for `kuik rollback`: the image that was served before the current image was first served.
  const previous = tag.versions[tag.versions.map(({ digest }) => digest).lastIndexOf(current?.digest ?? "") + 1];
  const canRollBack = previous?.cached && !tag.frozen && !tag.held_back;
  const buttons = h(
    "div.buttons",
    null,
    button("cool-down", "Cool-down…", { "data-dialog": "cool-down", "data-value": tag.cool_down }),
    tag.frozen
      ? button("freeze", "Unfreeze", { "data-verb": "unfreeze" })
      : button("freeze", "Freeze", { "data-verb": "freeze", "data-value": current?.digest }),
    // The button names the digest that is shown, because the tag may have moved since.
    canRollBack &&
      button("rollback", "Roll back", { class: "caution", "data-verb": "freeze", "data-value": previous.digest }),
  );
  /** @param {string} digest */
  const freezeAt = (digest) =>
    button("here", "Freeze here", {
      "data-verb": "freeze",
      "data-value": digest,
      "aria-label": `Freeze here: ${shortDigest(digest)}`,
    });
  const rows = tag.versions.map(({ digest, since_ms: since, cached }, at) => {
    const cells = [
      digestCell(digest),
      at > 0 ? badge("Replaced", "plain") : tag.frozen ? badge("Frozen", "warn") : badge("Served", "good"),
      since === null ? "–" : ago(since),
      cached ? "yes" : "no",
      cached && digest !== current?.digest ? freezeAt(digest) : "–",
    ];
    return { key: `${digest} ${since}`, cells };
  });
  if (tag.held_back) {
    const { digest } = tag.held_back;
    const cells = [digestCell(digest), badge("Held back", "warn"), "–", "–", freezeAt(digest)];
    rows.unshift({ key: "held back", cells });
  }
  const columns = ["Image", "State", "First served", "Cached", "Action"].map((label) => ({ label }));
  const lead = rules(tag);
  return card("History", buttons, lead && h("p.muted", null, lead), table("History", columns, rows));
}

/**
 * Describes the rules that the tag follows.
 * @param {TagHistory} tag
 */
function rules({ frozen, cool_down: coolDown, freshness, held_back: heldBack }) {
  const leftMs = heldBack?.until_ms && heldBack.until_ms - Date.now();
  const when = leftMs && (leftMs > 0 ? `in ${duration(leftMs)}` : "at the next check");
  const sentences = [
    frozen && "Pulls and new rewritten pods get the frozen image. Running pods are not restarted.",
    coolDown && `A new image of this tag waits ${coolDown} before pulls get it (the cool-down).`,
    when && `Pulls get the new image if its registry still has it ${when}.`,
    freshness && `The freshness policy is “${freshness}”.`,
  ];
  return sentences.filter(Boolean).join(" ");
}
