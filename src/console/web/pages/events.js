// The events, with who caused them.

import { h } from "../dom.js";
import { counted, date, sentence } from "../format.js";
import { read } from "../live.js";
import { filter, withFilters } from "../route.js";
import { card, choice, detail, empty, heading, moment, search, table, when } from "../widgets.js";

/** @typedef {[Change, ...Change[]]} Run Similar events from about the same time, newest first. */

const SHOWN = 200;
const TIMELINE_ROWS = 7;
const MOMENT_MS = 2000;
/** A longer run becomes one row. */
const UNFOLDED_MAX = 3;
/** Roost and Milvus node ids overlap, so the label says which is meant. @type {Record<string, string>} */
const NOUNS = { node: "Milvus node", leader: "Roost node", "collection-snapshot": "snapshot" };

export function events() {
  const kinds = choice("kind", "Kind", [
    ["", "All"],
    ["database,collection,partition,index,file-resource", "Catalogue"],
    ["segment,compaction,load,import,collection-snapshot,restore", "Data"],
    ["leader,node,channel,feature", "Nodes"],
    ["setting,operator,migration", "Admin"],
  ]);
  const found = read("event list", { options: { last: SHOWN, kind: filter("kind"), stale: true }, steady: true });
  return [
    heading(
      "Events",
      "Changes of collections, data, nodes and settings. Users, grants, members and backups have none.",
    ),
    card(`The newest ${SHOWN}`, when(found, list), search("match", "Find in these"), kinds),
  ];
}

/** @param {Change[]} all */
function list(all) {
  const wanted = filter("match").toLowerCase();
  const text = (/** @type {Change} */ one) => [...Object.values({ ...one, shown: "" }), ...Object.values(one.shown)];
  const matching = all.filter((one) => text(one).join(" ").toLowerCase().includes(wanted));
  return table(folded(matching), "There is no such event.", [
    ["Time", ([one]) => h("time", {}, date(one.time_ms))],
    ["Change", (run) => [what(run), detail(about(run), run.length > 1 && [" ", unfolding(run)])], "widest"],
    ["By", ([one]) => [one.user, detail(one.source)]],
  ]);
}

/** One restart of a streaming node has an event for each channel. @param {Change[]} all @returns {Run[]} */
function folded(all) {
  const key = (/** @type {Change} */ one) => JSON.stringify([one.kind, one.action, one.user, one.source]);
  /** @type {Run[]} */
  const runs = [];
  for (const one of all.toReversed()) {
    const run = runs.at(-1);
    if (run && key(run[0]) === key(one) && run[0].time_ms - one.time_ms <= MOMENT_MS) run.push(one);
    else runs.push([one]);
  }
  const isOpen = (/** @type {Run} */ run) => run.some((one) => String(one.id) === filter("open"));
  const each = (/** @type {Run} */ run) => run.map((one) => /** @type {Run} */ ([one]));
  return runs.flatMap((run) => (run.length > UNFOLDED_MAX && !isOpen(run) ? [run] : each(run)));
}

/** @param {Run} run */
function what(run) {
  const [{ kind, action, shown }] = run;
  const noun = NOUNS[kind] ?? kind.replace("-", " ");
  const subjects = new Set(run.map((one) => one.shown.subject)).size;
  const subject =
    subjects > 1 ? h("b", {}, counted(subjects, noun)) : [`${sentence(noun)} `, h("b", {}, shown.subject)];
  const times = subjects < run.length && `, ${run.length} times`;
  return [subject, kind === "leader" ? " elected as leader" : ` ${action}`, times];
}

/** @param {Run} run */
function about([{ shown }, ...more]) {
  return more.length > 0 ? `The last: ${[shown.subject, shown.detail].filter(Boolean).join(", ")}.` : shown.detail;
}

/** @param {Run} run */
function unfolding(run) {
  return h("a", { href: withFilters({ open: run[0].id }) }, `Show all ${run.length}`);
}

/** The short form for other pages. @param {Change[]} all */
export function timeline(all) {
  const entry = (/** @type {Run} */ run) => {
    const [{ user, time_ms }] = run;
    return h("li", {}, h("span", { title: about(run) }, what(run), user && ` by ${user}`), moment(time_ms));
  };
  const newest = folded(all).slice(0, TIMELINE_ROWS);
  return newest.length > 0 ? h("ol.timeline", {}, newest.map(entry)) : empty("There is no recent event.");
}
