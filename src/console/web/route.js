// The page and its filters are stored in the URL, so that a link or a reload shows the same view.

import { redraw } from "./live.js";

/** Returns the names in the path after `#/`. */
export function path() {
  const names = location.hash.slice(2).split("?")[0] ?? "";
  try {
    return names.split("/").map(decodeURIComponent);
  } catch {
    return [names];
  }
}

function filters() {
  return new URLSearchParams(location.hash.split("?")[1]);
}

/** @param {string} name */
export function filter(name) {
  return filters().get(name) ?? "";
}

/** @param {string[]} names */
export function href(...names) {
  return `#/${names.map(encodeURIComponent).join("/")}`;
}

/** Returns the address of this page with other filters. An empty one is removed. @param {Record<string, Id>} changes */
export function withFilters(changes) {
  const all = filters();
  for (const [name, value] of Object.entries(changes)) {
    if (value) all.set(name, String(value));
    else all.delete(name);
  }
  return [href(...path()), all.toString()].filter(Boolean).join("?");
}

/** Changes filters without a step in the browser's history. @param {Record<string, Id>} changes */
export function setFilters(changes) {
  history.replaceState(null, "", withFilters(changes));
  redraw();
}
