// Snapshots of collections, and their restores.

import { button } from "../action.js";
import { h } from "../dom.js";
import { bytes, count, counted, date, qualified, sentence } from "../format.js";
import { read } from "../live.js";
import { filter } from "../route.js";
import {
  card,
  collectionLink,
  continuation,
  detail,
  failure,
  moment,
  pill,
  progress,
  table,
  when,
} from "../widgets.js";

/** @param {string} db @param {string} collection */
export function snapshots(db, collection) {
  const page = read("collection-snapshot list", { options: { db, collection, after: filter("snapshots") } });
  const take = button("Take snapshot", {
    question: `Take a snapshot of ${qualified(db, collection)}?`,
    effect: "It has every write that was acknowledged before. Its files stay until it is dropped.",
    fields: [{ label: "Name", value: "snapshot" }],
    command: (name) => ({ verb: "collection-snapshot create", options: { db }, arguments: [collection, name] }),
  });
  return card("Snapshots", when(page, snapshotTable), take);
}

/** @param {Reports["collection-snapshot list"]} page */
function snapshotTable(page) {
  const rows = table(page.snapshots, "It has no snapshots.", [
    ["Snapshot", (one) => [h("b", {}, one.name), one.description && detail(one.description)], "wide"],
    ["State", state],
    ["Taken", (one) => moment(one.created_ms)],
    ["Rows", (one) => count(one.rows), "number"],
    ["Size", (one) => bytes(one.bytes), "number"],
    ["Actions", (one) => one.state === "ready" && actions(one), "actions"],
  ]);
  return [rows, continuation("snapshots", page.next)];
}

/** @param {CollectionSnapshot} one */
function state(one) {
  if (one.pins.length > 0) return pill("accent", counted(one.pins.length, "pin"));
  return pill(one.state === "ready" ? "good" : "plain", sentence(one.state));
}

/** @param {CollectionSnapshot} one */
function actions({ database: db, collection, name }) {
  const restore = button("Restore", {
    question: `Restore the snapshot ${name} of ${qualified(db, collection)}?`,
    effect: "Data nodes copy its files into a new collection. The page Tasks shows their progress.",
    fields: [{ label: "New collection", value: `${collection}_restored` }],
    command: (as) => ({ verb: "collection-snapshot restore", options: { db, as }, arguments: [collection, name] }),
    role: "admin",
  });
  const drop = button("Drop", {
    question: `Drop the snapshot ${name} of ${qualified(db, collection)}?`,
    effect: "Files that only it has kept are deleted.",
    command: { verb: "collection-snapshot drop", options: { db }, arguments: [collection, name] },
    role: "admin",
    isGrave: true,
  });
  return [restore, " ", drop];
}

export function restores() {
  const page = read("collection-snapshot jobs", { options: { after: filter("restores") } });
  return card("Restores", when(page, restoreTable));
}

/** A job has no segments until it has planned them. @param {RestoreJob} job */
function copiedShare(job) {
  return job.segments ? job.copied_segments / job.segments : Number(job.state === "completed");
}

/** @param {Reports["collection-snapshot jobs"]} page */
export function restoreTable(page) {
  /** @type {Record<string, Tone>} */
  const tones = { completed: "good", undoing: "bad", failed: "bad" };
  const rows = table(page.jobs, "Nothing is being restored.", [
    ["Source", (job) => [h("b", {}, job.snapshot), job.at_ms ? detail(`as of ${date(job.at_ms)}`) : null]],
    ["Into", (job) => (job.state === "failed" ? qualified : collectionLink)(job.database, job.collection), "wide"],
    ["State", (job) => pill(tones[job.state] ?? "accent", sentence(job.state))],
    ["Segments", (job) => progress(copiedShare(job))],
    ["Since", (job) => moment(job.ended_ms ?? job.created_ms)],
    ["Last error", (job) => failure(job.reason) ?? "–", "wide"],
  ]);
  return [rows, continuation("restores", page.next)];
}
