// Human-readable formatting of numbers and times.

import { now } from "./api.js";

const WHOLE = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
// The Swedish locale formats dates as ISO 8601 does.
const DATE = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });

export const count = (/** @type {number} */ value) => WHOLE.format(value);
export const short = (/** @type {number} */ value) => SHORT.format(value);
export const date = (/** @type {number} */ ms) => DATE.format(ms);
export const clock = (/** @type {number} */ ms) => date(ms).slice(-8);

/** @param {number} value @param {string} noun */
export function counted(value, noun, format = count) {
  return `${format(value)} ${noun}${value === 1 ? "" : noun.endsWith("x") ? "es" : "s"}`;
}

/** @param {number} value */
export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${ROUNDED.format(value / 1024 ** power)} ${units[power]}`;
}

/** Formats a call's latency. @param {number | null} ms */
export function latency(ms) {
  if (ms === null) return "–";
  return ms < 1000 ? `${ROUNDED.format(ms)} ms` : `${ROUNDED.format(ms / 1000)} s`;
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(Math.floor(ms / 1000), 0);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} days`;
}

/** @param {number} ms */
export function relative(ms) {
  return ms > now() + 1000 ? `in ${duration(ms - now())}` : `${duration(now() - ms)} ago`;
}

/** Many databases may have a collection of the same name. @param {string} database @param {string} name */
export function qualified(database, name) {
  return `${database || "?"}.${name}`;
}

/** Messages of Roost begin in lower case. @param {string} text */
export function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** @template T @param {T[]} items @param {(item: T) => number} value */
export function sum(items, value) {
  return items.reduce((total, item) => total + value(item), 0);
}
