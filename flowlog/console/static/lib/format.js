// Numbers and times for people. An unknown value is a dash, never a zero.

export const UNKNOWN = "–";

const grouped = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const compact = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const known = (format) => (value) => (value == null ? UNKNOWN : format(value));

export const count = known((value) => grouped.format(value));
export const short = known((value) => compact.format(value).replace("K", "k"));
export const rate = known((value) => `${short(Math.round(value * 10) / 10)}/s`);
export const percent = known((share) => `${Math.round(share * 100)}%`);
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

export const bytes = known((size) => {
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let unit = 0;
  for (; size >= 999.5 && unit < units.length - 1; unit++) size /= 1000;
  return `${short(size)} ${units[unit]}`;
});

export const duration = known((seconds) => {
  if (seconds === 0) return "0 s";
  if (seconds < 0.001) return `${short(seconds * 1e6)} µs`;
  if (seconds < 0.9995) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  const whole = Math.round(seconds);
  for (const [size, unit, smaller, smallUnit] of [
    [86400, "d", 3600, "h"],
    [3600, "h", 60, "min"],
    [60, "min", 1, "s"],
  ]) {
    if (whole < size) continue;
    const rest = Math.floor((whole % size) / smaller);
    return `${Math.floor(whole / size)} ${unit}${rest ? ` ${rest} ${smallUnit}` : ""}`;
  }
  return `${whole} s`;
});

/** In the browser's time zone, as in 2026-01-05 12:00:00.250. */
export function time(ms, { exact = false } = {}) {
  if (ms == null || ms < 0) return UNKNOWN;
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * 60000);
  if (!(local.getFullYear() <= 9999)) return String(ms);
  return local
    .toISOString()
    .slice(0, exact ? 23 : 19)
    .replace("T", " ");
}
