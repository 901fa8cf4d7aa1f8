// The UI components that all pages share.

import { h, typed } from "./dom.js";
import { date, relative, sentence } from "./format.js";
import { icon } from "./icons.js";
import { filter, href, setFilters, withFilters } from "./route.js";

/** @import {Child, Children} from "./dom.js" */
/**
 * @template Row
 * @typedef {[title: string, cell: (row: Row) => Child, style?: "number" | "wide" | "widest" | "actions"]} Column
 */

/** A cell with such a word may break it. If all cells did, the short columns would shrink to a few letters. */
const LONG_WORD = /\S{25}/;

/** @param {Child} title @param {Child} about @param {Children} tools */
export function heading(title, about, ...tools) {
  const text = h("div", {}, h("h1", { tabindex: -1 }, title), h("p.muted", {}, about));
  return h("header.heading", {}, text, h("div.tools", {}, tools));
}

/** @param {string} title @param {Child} body @param {Children} tools */
export function card(title, body, ...tools) {
  const head = h("header", {}, h("h2", {}, title), h("div.tools", {}, tools));
  return h("section.card", { "aria-label": title }, head, body);
}

/** @param {Children} cards */
export function sideBySide(...cards) {
  return h("div.pair", {}, cards);
}

/**
 * Draws a report, or says why there is none. An old answer is never shown as if it were new.
 * @template T
 * @param {Reading<T>} report
 * @param {(data: T) => Child} draw
 */
export function when({ data, error }, draw) {
  if (data === undefined) return error ? notice(sentence(error)) : h("p.empty", { "aria-busy": "true" }, "Loading…");
  const warning = error && notice(`${sentence(error).replace(/\.$/, "")}. This is the last answer.`);
  return h(`div.${error ? "outdated" : ""}`, {}, h("div", {}, warning), draw(data));
}

/** Messages put commands between backticks. @param {Child} message @returns {Child} */
export function withCode(message) {
  if (typeof message !== "string") return message;
  return message.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", {}, part) : part));
}

/** @param {Children} text */
export function notice(...text) {
  return h("p.notice", {}, icon("warn"), h("span", {}, text.map(withCode)));
}

/** @param {Children} text */
export function empty(...text) {
  return h("p.empty", {}, text);
}

/**
 * @template Row
 * @param {Row[]} rows
 * @param {Child} ifNone
 * @param {Column<Row>[]} columns
 */
export function table(rows, ifNone, columns) {
  if (rows.length === 0) return empty(ifNone);
  const titles = columns.map(([title, , style = ""]) =>
    h(`th.${style}`, { scope: "col" }, style === "actions" ? h("span.unseen", {}, title) : title),
  );
  const cells = (/** @type {Row} */ row) =>
    columns.map(([title, cell, style = ""]) => {
      const content = h("div", {}, cell(row));
      const wrapping = !style && LONG_WORD.test(content.textContent ?? "") ? "long" : "";
      return h(`td.${style || wrapping}`, { "data-label": title }, content);
    });
  const body = rows.map((row) => h("tr", {}, cells(row)));
  return h("div.scroll", {}, h("table", {}, h("thead", {}, h("tr", {}, titles)), h("tbody", {}, body)));
}

/** @param {Tone} tone @param {Child} text */
export function pill(tone, text) {
  return h(`span.pill.${tone}`, {}, text);
}

/** @param {[label: string, value: Child, detail?: Child, link?: string][]} all */
export function tiles(all) {
  const tile = (/** @type {(typeof all)[0]} */ [label, value, detail, link]) =>
    h(
      link ? "a.tile" : "div.tile",
      { href: link },
      h("span.muted", {}, label),
      h("strong", {}, value ?? "–"),
      h("small.muted", {}, detail),
    );
  return h("div.tiles", {}, all.map(tile));
}

/** @param {[string, Child][]} pairs */
export function facts(pairs) {
  const pair = (/** @type {[string, Child]} */ [name, value]) => [h("dt", {}, name), h("dd", {}, value || "–")];
  return h("dl.facts", {}, pairs.map(pair));
}

/** Parts of a whole, each from 0 to 1. @param {[style: string, share: number][]} parts */
export function bar(...parts) {
  const width = (/** @type {number} */ share) => `${Math.min(100 * (share || 0), 100).toFixed(1)}%`;
  const drawn = parts.map(([style, share]) => h(`i.${style}`, { style: { width: width(share) } }));
  return h("span.bar", { "aria-hidden": "true" }, drawn);
}

/** @param {number} share @param {string} [style] */
export function progress(share, style = "first") {
  return h("span.progress", {}, bar([style, share]), `${Math.floor(100 * share)} %`);
}

/** @param {[style: string, text: string][]} entries */
export function legend(...entries) {
  const entry = (/** @type {[string, string]} */ [style, text]) => h("span", {}, h(`i.${style}`), text);
  return h("div.legend", {}, entries.map(entry));
}

/** @param {number | null} ms */
export function moment(ms) {
  return ms ? h("time", { title: date(ms) }, relative(ms)) : "–";
}

/** @param {Id | null} text */
export function mono(text) {
  return text === null || text === "" ? "–" : h("code", {}, text);
}

/** @param {Children} text */
export function detail(...text) {
  return h("small.muted.detail", {}, text);
}

/** @param {string | null | undefined} text */
export function failure(text) {
  return text ? h("span.failure", {}, withCode(text)) : null;
}

/** @param {string} database @param {string} name */
export function collectionLink(database, name) {
  return h("a.name", { href: href("collections", database, name) }, h("span.muted", {}, `${database}.`), name);
}

/** A line to type, with a button that copies it. @param {string} line */
export function commandLine(line) {
  const copy = (/** @type {Event} */ event) => {
    const text = /** @type {Element} */ (event.currentTarget).previousSibling;
    if (text) getSelection()?.selectAllChildren(text);
    // The clipboard API needs TLS. Without it, the text is only selected.
    void navigator.clipboard?.writeText(line);
  };
  const button = h("button.bare", { type: "button", "aria-label": "Copy the command", onclick: copy }, icon("copy"));
  return h("div.command", {}, h("code", {}, line), button);
}

/** A field that filters as one types. @param {string} name @param {string} label */
export function search(name, label) {
  const oninput = (/** @type {Event} */ event) => setFilters({ [name]: typed(event), offset: 0 });
  return h("input", { type: "search", placeholder: label, "aria-label": label, value: filter(name), oninput });
}

/** Links that set one filter. @param {string} name @param {string} label @param {[Id, string][]} choices */
export function choice(name, label, choices) {
  const link = (/** @type {[Id, string]} */ [value, text]) =>
    h("a", { href: withFilters({ [name]: value, offset: 0 }), "aria-current": filter(name) === value && "true" }, text);
  return h("div.choice", { role: "group", "aria-label": label }, choices.map(link));
}

/** @param {number} size @param {number} total */
export function pager(size, total) {
  const offset = Number(filter("offset")) || 0;
  if (total <= size && !offset) return null;
  const previous = offset > 0 && pageLink("Previous", { offset: Math.max(Math.min(offset, total) - size, 0) });
  const next = offset + size < total && pageLink("Next", { offset: offset + size });
  const shown = offset < total ? `${offset + 1} to ${Math.min(offset + size, total)}` : "None";
  const place = `${shown} of ${total.toLocaleString("en")}`;
  return h("footer", {}, h("span.muted", {}, place), h("div.tools", {}, previous, next));
}

/** Page links for lists that paginate with `--after`. @param {string} name The filter. @param {string | null} next */
export function continuation(name, next) {
  if (!next && !filter(name)) return null;
  const links = [filter(name) && pageLink("First", { [name]: "" }), next && pageLink("Next", { [name]: next })];
  return h("footer", {}, h("span.muted", {}, next ? "There may be more." : ""), h("div.tools", {}, links));
}

/** @param {string} text @param {Record<string, Id>} changes */
function pageLink(text, changes) {
  return h("a.button", { href: withFilters(changes) }, text);
}
