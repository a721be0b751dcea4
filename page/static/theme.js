// Applies the chosen theme before the first paint. Without a choice, the page follows the system.

try {
  document.documentElement.dataset.theme = localStorage.getItem("kuik.theme") ?? "system";
} catch {
  // The browser forbids storage.
}
