// The buttons that change images or copy a text, their dialogs, and the notice with the result.

import { act, link, messageOf } from "./api.js";
import { copy } from "./clipboard.js";
import { byId } from "./dom.js";
import { shortDigest } from "./format.js";

/** How long the notice of a success stays. A failure or an instruction stays until a click, or the next action. */
const NOTICE_MS = 8000;
const COPIED_MS = 3000;

/** @type {Record<string, string>} */
const WORDS = { rollback: "roll back", cool_down: "change the cool-down of" };

const notice = byId("notice", HTMLElement);
let noticeTimer = 0;

/** @param {() => void} refresh is called after each action */
export function listenForActions(refresh) {
  const [warm, remove] = [byId("warm", HTMLDialogElement), byId("remove", HTMLDialogElement)];
  const [warmImage, removeImage] = [byId("warm-image", HTMLInputElement), byId("remove-image", HTMLElement)];
  const coolDown = byId("cool-down", HTMLDialogElement);
  const coolDownImage = byId("cool-down-image", HTMLElement);
  const coolDownDuration = byId("cool-down-duration", HTMLInputElement);
  const move = byId("move", HTMLDialogElement);
  /**
   * @param {string} verb
   * @param {string} image
   * @param {string} [value]
   */
  const perform = async (verb, image, value) => {
    announce("busy", `Asking the cache to ${WORDS[verb] ?? verb} ${image}…`);
    try {
      const { message } = await act(verb, image, value);
      const hasInstruction = message.includes("\n");
      announce(hasInstruction ? "warn" : "good", message);
      if (!hasInstruction) noticeTimer = setTimeout(() => announce("", ""), NOTICE_MS);
      return true;
    } catch (error) {
      announce("bad", messageOf(error));
      return false;
    } finally {
      refresh();
    }
  };
  document.addEventListener("click", (event) => {
    const button = event.target instanceof Element && event.target.closest("button");
    // The second click of a double click would undo a pin.
    if (!button || event.detail > 1) return;
    const { verb, image, value, dialog, close, copy: text } = button.dataset;
    if (text) copyAndAnnounce(text);
    else if (close !== undefined) button.closest("dialog")?.close();
    else if (dialog === "warm") warm.showModal();
    else if (dialog === "cool-down" && image) {
      [coolDownImage.textContent, coolDownDuration.value] = [image, value ?? ""];
      coolDown.showModal();
    } else if (verb === "remove" && image && button.ariaDisabled !== "true") {
      removeImage.textContent = image;
      remove.showModal();
    } else if ((verb === "freeze" || verb === "unfreeze") && image) {
      byId("move-image", HTMLElement).textContent = image;
      byId("move-effect", HTMLElement).textContent = value
        ? `Pulls get ${shortDigest(value)} until you unfreeze the tag.`
        : "Pulls follow the registry again, even if it still has an image that was rolled back.";
      byId("move-submit", HTMLElement).textContent = button.textContent;
      move.onsubmit = () => perform(verb, image, value);
      move.showModal();
    } else if (verb && image) perform(verb, image, value);
  });
  warm.addEventListener("submit", async () => {
    const name = warmImage.value.trim();
    if (await perform("warm", name)) {
      warmImage.value = "";
      location.hash = link("image", { name });
    }
  });
  remove.addEventListener("submit", () => perform("remove", removeImage.textContent ?? ""));
  coolDown.addEventListener("submit", () =>
    perform("cool_down", coolDownImage.textContent ?? "", coolDownDuration.value),
  );
  addEventListener("hashchange", () => {
    for (const dialog of [warm, remove, coolDown, move]) dialog.close();
  });
  notice.addEventListener("click", () => getSelection()?.isCollapsed && announce("", ""));
  document.addEventListener("keydown", (event) => event.key === "Escape" && announce("", ""));
}

/** @param {string} text */
async function copyAndAnnounce(text) {
  if (await copy(text)) {
    announce("good", `Copied ${text}`);
    noticeTimer = setTimeout(() => announce("", ""), COPIED_MS);
  } else {
    announce("warn", `The browser does not let this page copy. Select the text, and copy it yourself:\n${text}`);
  }
}

/**
 * @param {"busy" | "good" | "warn" | "bad" | ""} kind
 * @param {string} text
 */
function announce(kind, text) {
  clearTimeout(noticeTimer);
  notice.className = kind;
  notice.textContent = text;
}
