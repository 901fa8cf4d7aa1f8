// The collection list. The server filters, sorts and paginates it, so its size does not matter here.

import { button } from "../action.js";
import { bytes, count } from "../format.js";
import { read } from "../live.js";
import { filter } from "../route.js";
import { card, choice, collectionLink, heading, mono, pager, pill, search, table, when } from "../widgets.js";

export const PAGE_ROWS = 50;

export function collections() {
  const sort = choice("sort", "Order", [
    ["", "By name"],
    ["rows", "By rows"],
    ["bytes", "By size"],
  ]);
  return [
    heading("Collections", "Those of all databases. Open one to see where its data is."),
    card("All collections", when(storedPage(filter("sort") || "name"), list), search("match", "Find by name"), sort),
  ];
}

/** @param {string} sort */
export function storedPage(sort) {
  const options = { sort, match: filter("match"), offset: filter("offset"), limit: PAGE_ROWS };
  return read("storage list", { options, steady: true });
}

/** @param {Reports["storage list"]} page */
function list(page) {
  const rows = table(page.collections, filter("match") ? "No name matches." : "There is no collection yet.", [
    ["Name", nameOf, "wide"],
    ["State", (one) => (one.dropped ? pill("plain", "Dropped") : loadState(one.load_percent))],
    ["Saved rows", (one) => count(one.rows), "number"],
    ["Segments", (one) => count(one.segments), "number"],
    ["Size", (one) => bytes(one.data_bytes + one.index_bytes), "number"],
    ["Id", (one) => mono(one.id), "number"],
    // If the database name is unknown, only the collection's files are left.
    ["Actions", (one) => one.dropped && one.database && undrop(one), "actions"],
  ]);
  return [rows, pager(PAGE_ROWS, page.matched)];
}

/** @param {Stored} one */
function undrop({ id, database, collection }) {
  return button("Undrop", {
    question: `Bring ${collection} back?`,
    effect: "Its schema, indexes and rows return. Its load and its grants do not.",
    command: { verb: "collection undrop", options: { db: database, id } },
    role: "admin",
  });
}

/** @param {Stored} one */
export function nameOf(one) {
  return one.dropped ? one.collection || `Collection ${one.id}` : collectionLink(one.database, one.collection);
}

/** @param {number | null} percent */
export function loadState(percent) {
  if (percent === null) return pill("plain", "Not loaded");
  return percent < 100 ? pill("warn", `Loading, ${percent} %`) : pill("accent", "Loaded");
}
