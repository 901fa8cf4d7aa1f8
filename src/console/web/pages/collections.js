// The collection list. The server filters, sorts and paginates it, so its size does not matter here.

import { button } from "../action.js";
import { bytes, count, qualified } from "../format.js";
import { current, read } from "../live.js";
import { filter } from "../route.js";
import {
  card,
  choice,
  collectionLink,
  detail,
  heading,
  moment,
  mono,
  pager,
  pill,
  search,
  table,
  when,
} from "../widgets.js";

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

/** Returns the totals of all collections, whatever the page's filters are. */
export function storedTotals() {
  return current(read("storage list", { options: { limit: 1 } }));
}

/** @param {Amounts} amounts */
export function storedBytes({ data_bytes, index_bytes, garbage_bytes, snapshot_bytes }) {
  return data_bytes + index_bytes + garbage_bytes + snapshot_bytes;
}

/** Says why a page has no rows. @param {Reports["storage list"]} page */
export function whyEmpty({ matched }) {
  if (matched > 0) return "The list ends before this page.";
  return filter("match") ? "No name matches." : "There is no collection yet.";
}

/** @param {Reports["storage list"]} page */
function list(page) {
  const amount = (/** @type {Stored} */ one, /** @type {"rows" | "segments"} */ of) =>
    one.dropped && !one.kept ? "–" : count((one.kept ?? one)[of]);
  const aliases = (/** @type {Stored} */ one) => one.aliases.length > 0 && detail(`also ${one.aliases.join(", ")}`);
  const rows = table(page.collections, whyEmpty(page), [
    ["Name", (one) => [nameOf(one), aliases(one)], "wide"],
    ["State", (one) => (one.dropped ? dropState(one) : loadState(one, one.unloaded_partitions > 0))],
    ["Saved rows", (one) => amount(one, "rows"), "number"],
    ["Segments", (one) => amount(one, "segments"), "number"],
    ["Size", (one) => (page.counted_ms === null ? "–" : bytes(storedBytes(one))), "number"],
    ["Id", (one) => mono(one.id), "number"],
    ["Actions", (one) => one.kept && undrop(one), "actions"],
  ]);
  return [rows, pager(PAGE_ROWS, page.matched)];
}

/** @param {Stored} one */
function undrop({ id, database, collection }) {
  return button("Undrop", {
    question: `Bring ${qualified(database, collection)} back?`,
    effect: "Its schema, indexes and rows return. Its load and its grants do not.",
    fields: [{ label: "Name", value: collection }],
    command: (name) => ({ verb: "collection undrop", options: { db: database, id, as: name !== collection && name } }),
    consent: { option: "allow-incomplete", label: "Undrop without those writes" },
    role: "admin",
  });
}

/** @param {Stored} one */
export function nameOf(one) {
  if (!one.dropped) return collectionLink(one.database, one.collection);
  return one.database ? qualified(one.database, one.collection) : `Collection ${one.id}`;
}

/** @param {Stored} one */
export function dropState({ kept }) {
  return [pill("plain", "Dropped"), detail(kept ? moment(kept.dropped_ms) : "only files are left")];
}

/** @param {{load_percent: number | null, idle: boolean}} load @param {boolean} isPartial */
export function loadState({ load_percent: percent, idle }, isPartial) {
  if (percent === null) return pill("plain", "Not loaded");
  if (idle) return pill("plain", "Idle");
  if (percent < 100) return pill("warn", `Loading, ${percent} %`);
  return pill("accent", isPartial ? "Loaded in part" : "Loaded");
}
