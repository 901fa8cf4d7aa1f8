// The history of a collection, and its restores to a moment.

import { button } from "../action.js";
import { h } from "../dom.js";
import { counted, date, duration, qualified, relative, sentence } from "../format.js";
import { current, read } from "../live.js";
import { card, detail, facts, pill, table, when } from "../widgets.js";
import { restoreTable } from "./snapshots.js";

/** The events after which rows are gone. */
const LOSSES = new Set(["deleted", "truncated", "field dropped", "partition dropped"]);

/** @param {string} db @param {string} name */
export function history(db, name) {
  // A page that is merely open must not flush every few seconds.
  const report = read("collection history", { options: { db, "no-flush": true }, arguments: [name], everyMs: 5000 });
  const found = current(report);
  const jobs = current(read("collection-snapshot jobs", { options: { limit: 1000 } }))?.jobs ?? [];
  const own = jobs.filter((job) => job.at_ms && job.snapshot === qualified(db, name));
  return [
    card("History", when(report, events), found && [flush(found), restore(found, "Restore a moment", found.latest_ms)]),
    own.length > 0 && card("Restores", restoreTable({ jobs: own, next: null })),
  ];
}

/** @param {CollectionHistory} found */
function events(found) {
  const reach = facts([
    ["Earliest moment", `${date(found.earliest_ms)}, in a window of ${duration(found.window_ms)}`],
    ["Deletes listed until", `${date(found.saved_until_ms)}; a flush adds the later ones`],
  ]);
  const rows = table(found.events, "Nothing has been deleted or changed within the window.", [
    ["When", (one) => [date(one.from_ms), detail(relative(one.from_ms))]],
    ["Event", (one) => pill(LOSSES.has(one.kind) ? "warn" : "plain", sentence(one.kind))],
    ["Details", details, "wide"],
    ["Actions", (one) => one.before_ms !== null && restore(found, "Restore to before", one.before_ms), "actions"],
  ]);
  return [reach, rows];
}

/** @param {HistoryEvent} one */
function details(one) {
  const length = one.until_ms - one.from_ms;
  const rows = one.rows > 0 && [counted(one.rows, "row"), length >= 1000 && ` within ${duration(length)}`];
  return [one.detail && h("b", {}, one.detail), one.detail && rows && " ", rows];
}

/** @param {CollectionHistory} found */
function flush({ database: db, collection }) {
  return button("Flush", {
    question: `Flush ${qualified(db, collection)}?`,
    effect: "A preview of the present makes streaming nodes save its latest deletes. The history then lists them.",
    command: { verb: "collection restore", options: { db, at: "0s", "dry-run": true }, arguments: [collection] },
  });
}

/**
 * Names the source by its id, because another collection may have had its name at that moment.
 * @param {CollectionHistory} found @param {string} label @param {number} atMs
 */
function restore({ database: db, collection, collection_id: id }, label, atMs) {
  return button(label, {
    question: `Restore ${qualified(db, collection)} as it was?`,
    effect: "A new collection gets the schema, indexes and rows of that moment. This one stays as it is.",
    fields: [
      // A distance would mean a later moment at the restore than at its preview.
      { label: "Moment, as date and time with its zone", value: new Date(atMs).toISOString(), pattern: "\\d{4}-.*" },
      { label: "New collection", value: `${collection}_restored` },
    ],
    command: (at, as) => ({ verb: "collection restore", options: { db, at, as, "no-wait": true }, arguments: [id] }),
    afterPreview: { label: "Restore", role: "admin" },
  });
}
