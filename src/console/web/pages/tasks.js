// Work that is not finished, with its age and its last error.

import { button } from "../action.js";
import { h } from "../dom.js";
import { count, counted, sentence } from "../format.js";
import { read } from "../live.js";
import { filter } from "../route.js";
import {
  card,
  collectionLink,
  continuation,
  detail,
  empty,
  failure,
  heading,
  moment,
  mono,
  pill,
  progress,
  table,
  when,
  withCode,
} from "../widgets.js";
import { indexTable } from "./collection.js";
import { restores } from "./snapshots.js";

const LOADS_SHOWN = 100;

export function tasks() {
  const page = (/** @type {string} */ name) => ({ after: filter(name) });
  const failed = read("index list", { options: { state: "failed", ...page("indexes") }, everyMs: 5000 });
  return [
    heading("Tasks", "What the cluster is working on, and what holds it up."),
    card("Sorts, index builds and compactions", when(read("task list", { options: page("tasks") }), taskTable)),
    card("Failed indexes", when(failed, failedIndexes)),
    card("Loads", when(read("load list", { options: { unfinished: true } }), loadTable)),
    card("Imports", when(read("import-job list", { options: page("imports") }), importTable)),
    restores(),
    card("Broadcasts", when(read("broadcast list"), broadcastTable)),
  ];
}

/** @param {{database?: string, collection: string}} of */
function collectionOf({ database, collection }) {
  if (database && collection) return collectionLink(database, collection);
  return collection ? `${collection} (dropped)` : "dropped";
}

/** @param {Reports["task list"]} page */
function taskTable(page) {
  const cancel = (/** @type {Task} */ { id }) =>
    button("Cancel task", {
      question: `Take task ${id} from its data node?`,
      effect: "A compaction fails. Any other task begins again.",
      command: { verb: "task cancel", arguments: [id] },
    });
  const rows = table(page.tasks, "No task waits or runs.", [
    ["Task", (task) => [h("b", {}, sentence(task.kind)), detail(counted(task.segments.length, "segment"))]],
    ["Collection", collectionOf],
    ["State", taskState],
    ["Since", (task) => moment(task.created_ms ?? task.started_ms)],
    ["Why", (task) => [withCode(sentence(task.waits_for)), task.error && detail(failure(task.error))], "wide"],
    ["Actions", (task) => task.node !== null && cancel(task), "actions"],
  ]);
  return [rows, continuation("tasks", page.next)];
}

/** @param {Task} task */
function taskState({ failures, node }) {
  if (failures > 0) return pill("bad", counted(failures, "failure"));
  return node === null ? pill("plain", "Waiting") : pill("accent", `On datanode ${node}`);
}

/** @param {Reports["index list"]} page */
function failedIndexes({ indexes, next }) {
  const none = empty(next ? "None on this page." : "No index has failed.");
  return [indexes.length > 0 ? indexTable(indexes, ["Collection", collectionOf]) : none, continuation("indexes", next)];
}

/** @param {Reports["load list"]} list */
function loadTable({ loads }) {
  const rows = table(loads.slice(0, LOADS_SHOWN), "Every loaded collection is complete, and all its replicas answer.", [
    ["Collection", collectionOf],
    ["Loaded", (load) => progress(load.percent / 100)],
    [
      "Replicas",
      (load) => pill(load.answering === 0 ? "bad" : "warn", `${load.answering ?? "?"} of ${load.replicas} answer`),
    ],
    ["Last error", (load) => failure(load.error) ?? "–", "wide"],
  ]);
  return [rows, loads.length > LOADS_SHOWN && empty(`and ${count(loads.length - LOADS_SHOWN)} more`)];
}

/** @param {Reports["import-job list"]} page */
function importTable(page) {
  /** @type {Record<string, Tone>} */
  const tones = { completed: "good", failed: "bad", uncommitted: "warn" };
  const commit = (/** @type {ImportJob} */ { id }) =>
    button("Commit", {
      question: `Commit import ${id}?`,
      effect: "Searches find its rows. It cannot be aborted afterwards.",
      command: { verb: "import-job commit", arguments: [id] },
    });
  const abort = (/** @type {ImportJob} */ { id }) =>
    button("Abort", {
      question: `Abort import ${id}?`,
      effect: "None of its rows becomes visible.",
      command: { verb: "import-job abort", arguments: [id] },
      isGrave: true,
    });
  const actions = (/** @type {ImportJob} */ job) => [
    job.state === "uncommitted" && commit(job),
    job.ended_ms === null && job.state !== "committing" && abort(job),
  ];
  const rows = table(page.jobs, "There is no bulk import.", [
    ["Import", (job) => mono(job.id)],
    ["Collection", collectionOf],
    ["State", (job) => pill(tones[job.state] ?? "accent", sentence(job.state))],
    ["Since", (job) => moment(job.ended_ms ?? job.created_ms)],
    ["Last error", (job) => failure(job.reason) ?? "–", "wide"],
    ["Actions", actions, "actions"],
  ]);
  return [rows, continuation("imports", page.next)];
}

/** @param {Reports["broadcast list"]} list */
function broadcastTable({ broadcasts }) {
  return table(broadcasts, "Every change of the catalogue has reached its channels.", [
    ["Message", (one) => [h("b", {}, one.type), detail(one.id)]],
    ["Channels", (one) => `${one.acked} of ${one.channels}`],
    ["Since", (one) => moment(one.created_ms)],
    ["Waits for", (one) => String(one.waits_for || "–"), "wide"],
  ]);
}
