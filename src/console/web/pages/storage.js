// Object store usage, and when garbage is deleted.

import { button } from "../action.js";
import { now } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, counted, duration, relative, sentence } from "../format.js";
import { current, read } from "../live.js";
import {
  bar,
  card,
  detail,
  empty,
  failure,
  heading,
  legend,
  moment,
  mono,
  notice,
  pager,
  pill,
  search,
  table,
  tiles,
  when,
  withCode,
} from "../widgets.js";
import { dropState, nameOf, PAGE_ROWS, storedBytes, storedPage, storedTotals, whyEmpty } from "./collections.js";

export function storage() {
  const page = storedPage("bytes");
  const totals = storedTotals();
  const isCounting = totals?.counted_ms === null;
  const total = isCounting ? undefined : totals?.total;
  const key = legend(["first", "Rows"], ["second", "Indexes"], ["loading", "Snapshots"], ["stored", "Garbage"]);
  const runs = read("gc list");
  const collector = current(runs);
  const resources = current(read("file-resource list", { everyMs: 5000 }))?.resources ?? [];
  return [
    heading("Storage", "The files of segments and indexes in the object store. Milvus' WAL is not counted."),
    isCounting && empty("A new leader is still counting indexes and garbage."),
    tiles([
      ["All files", total && bytes(storedBytes(total)), total && counted(total.collections, "collection")],
      ["Rows", total && bytes(total.data_bytes), total && counted(total.segments, "segment")],
      ["Indexes", total && bytes(total.index_bytes)],
      ["Snapshots", total && bytes(total.snapshot_bytes), "kept only for snapshots"],
      ["Garbage", total && bytes(total.garbage_bytes), total && `${bytes(total.history_bytes)} of it kept as history`],
    ]),
    card("By collection", when(page, list), key, search("match", "Find by name")),
    card("Garbage collection", when(runs, garbage), collector && actions(collector)),
    resources.length > 0 && card("File resources", resourceTable(resources)),
  ];
}

/** @param {FileResource[]} resources */
function resourceTable(resources) {
  const remove = (/** @type {FileResource} */ { name }) =>
    button("Remove", {
      question: `Remove the file resource ${name}?`,
      effect: "Analyzers can no longer name it. Its file stays.",
      command: { verb: "file-resource remove", arguments: [name] },
      role: "admin",
      isGrave: true,
    });
  return table(resources, "There is no file resource.", [
    ["Name", (one) => h("b", {}, one.name)],
    ["File", (one) => mono(one.path), "wide"],
    ["Used by", (one) => [counted(one.uses, "collection"), detail(one.used_by.join(", "))]],
    ["Actions", (one) => one.uses === 0 && remove(one), "actions"],
  ]);
}

/** @param {Reports["storage list"]} page */
function list(page) {
  const largest = Math.max(...page.collections.map(storedBytes));
  const shares = (/** @type {Stored} */ one) =>
    bar(
      ["first", one.data_bytes / largest],
      ["second", one.index_bytes / largest],
      ["loading", one.snapshot_bytes / largest],
      ["stored", one.garbage_bytes / largest],
    );
  const rows = table(page.collections, whyEmpty(page), [
    ["Collection", (one) => [nameOf(one), " ", one.dropped && dropState(one)]],
    ["Share", shares, "wide"],
    ["Size", (one) => bytes(storedBytes(one)), "number"],
    ["Garbage", (one) => (one.garbage_bytes ? [bytes(one.garbage_bytes), historyCost(one)] : "–"), "number"],
    ["Garbage goes", due],
  ]);
  return [rows, pager(PAGE_ROWS, page.matched)];
}

/** @param {Stored} one */
function historyCost(one) {
  return one.history_bytes > 0 && detail(`${bytes(one.history_bytes)} for ${duration(one.window_ms)} of history`);
}

/** @param {Stored} one */
function due({ garbage_due_ms: dueMs, garbage_waits_for: obstacle }) {
  if (obstacle) return withCode(sentence(obstacle));
  if (dueMs === null) return "–";
  return dueMs > now() ? moment(dueMs) : "with the next run";
}

/** @param {Reports["gc list"]} state */
function garbage({ held, pauses, runs }) {
  /** @type {Record<string, Tone>} */
  const tones = { completed: "good", failed: "bad" };
  const newest = runs.toSorted((one, other) => other.id - one.id).slice(0, 8);
  const rows = table(newest, "It has not run yet.", [
    ["Run", (run) => [h("b", {}, run.id), run.dry && " (dry)"]],
    ["State", (run) => pill(tones[run.state] ?? "accent", sentence(run.state))],
    ["When", (run) => moment(run.created_ms)],
    ["Files", (run) => count(run.files), "number"],
    ["Size", (run) => bytes(run.bytes), "number"],
    ["First error", (run) => detail(failure(run.errors[0]) ?? "–"), "wide"],
  ]);
  return [h("div", {}, held && notice(`Deletions are held back: ${held}`), pauses.map(pause)), rows];
}

/** @param {Pause} one */
function pause({ collection_id: collection, ticket, until_ms }) {
  const resume = button("Resume", {
    question: `End the pause ${ticket}?`,
    effect: "Files that are due are deleted again. A copy of the store that is running may then miss some.",
    command: { verb: "gc resume", options: { collection, ticket } },
  });
  const scope = collection ? `collection ${collection}` : "all collections";
  return notice(`The pause "${ticket}" keeps the files of ${scope}. It ends ${relative(until_ms)}. `, resume);
}

/** @param {Reports["gc list"]} state */
function actions({ held }) {
  return [
    button("Dry run", {
      question: "Look for files that can be deleted?",
      effect: "Nothing is deleted.",
      command: { verb: "gc run", options: { "dry-run": true } },
    }),
    button("Pause", {
      question: "Pause garbage collection?",
      effect: "No file is deleted meanwhile.",
      fields: [{ label: "Minutes", value: "60" }],
      command: (minutes) => ({ verb: "gc pause", options: { minutes } }),
    }),
    button(held ? "Release" : "Run now", {
      question: held ? "Allow deletions again?" : "Delete the files that are due?",
      effect: held ? "The files of the last dry run will be deleted." : "Files within their retention stay.",
      command: { verb: held ? "gc release" : "gc run" },
      role: held ? "admin" : "operator",
      isGrave: Boolean(held),
    }),
  ];
}
