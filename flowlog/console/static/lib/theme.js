// The theme follows the system until someone chooses one. Charts redraw on the event "theme".

const KEY = "flowlog-theme";
const system = matchMedia("(prefers-color-scheme: dark)");

function stored(action) {
  try {
    return action(localStorage);
  } catch {
    return null; // The browser blocks storage.
  }
}

function apply(theme) {
  document.documentElement.dataset.theme = theme ?? (system.matches ? "dark" : "light");
  dispatchEvent(new Event("theme"));
}

export function toggleTheme() {
  const theme = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  stored((storage) => storage.setItem(KEY, theme));
  apply(theme);
}

const applyStored = () => apply(stored((storage) => storage.getItem(KEY)));
system.addEventListener("change", applyStored);
applyStored();
