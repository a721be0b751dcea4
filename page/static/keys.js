// The keyboard shortcuts. Everything also works with Tab and Enter alone.

/**
 * @param {HTMLInputElement} search
 * @param {HTMLElement} main
 * @param {() => Promise<void>} showResults shows the results for the text in `search`
 */
export function listenForKeys(search, main, showResults) {
  /** @param {number} step */
  const focusRow = (step) => {
    const rows = [...main.querySelectorAll("[data-row]")];
    const at = rows.indexOf(document.activeElement ?? main);
    const next = rows[Math.max(0, Math.min(rows.length - 1, at < 0 ? 0 : at + step))];
    if (next instanceof HTMLElement) next.focus();
  };
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
    const tab = /^[1-9]$/.test(event.key) && document.querySelectorAll("nav a[data-view]")[Number(event.key) - 1];
    if (event.target === search) {
      if (event.key === "Enter" || event.key === "ArrowDown") showResults().then(() => focusRow(0));
      else if (event.key === "Escape" && !search.value) main.focus();
      else return;
    } else if (event.key === "/") {
      search.focus();
      search.select();
    } else if (event.key === "j" || event.key === "k") focusRow(event.key === "j" ? 1 : -1);
    else if (tab instanceof HTMLElement) tab.click();
    else return;
    event.preventDefault();
  });
}
