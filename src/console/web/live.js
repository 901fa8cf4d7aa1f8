// Keeps the screen up to date. A page reads reports while it renders. Each report is polled for as long as the page
// reads it, and every response renders the page again.

import { ask, Refusal } from "./api.js";

const EVERY_MS = 2000;
const TICK_MS = 100;
/** A browser has six connections to a node. Page queries must leave some for the health status and for actions. */
const PAGE_CALLS_MAX = 3;
/** The frame around every page shows these. */
const URGENT = new Set(["problems", "cluster status"]);
/** These commands print one JSON document per line. */
const LINES = new Set(["event list"]);
/** A node serves these commands without a quorum. Other commands would only time out. */
const WITHOUT_QUORUM = new Set([...URGENT, "alarm list", "call list", "config show", "event list", "node list"]);
const NO_QUORUM = "This needs a quorum, and the cluster has none.";

/** @typedef {Reading<unknown> & {command: Command, everyMs: number, dueMs: number, isOpen: boolean, steady: boolean}} Query */

/** @type {Map<string, Query>} */
let queries = new Map();
/** The queries of the previous render. @type {Map<string, Query>} */
let earlier = new Map();
let hasQuorum = true;
let isScheduled = false;
let view = { draw() {}, loginEnded() {} };

/** @param {typeof view} handlers */
export function start(handlers) {
  view = handlers;
  setInterval(fetchDue, TICK_MS);
}

/**
 * Returns what is known of a report.
 * @template {keyof Reports} Verb
 * @param {Verb} verb
 * @param {Omit<Command, "verb"> & {everyMs?: number, steady?: boolean}} [how]
 *   With `steady`, changed options keep the old response until the new one arrives, so that typing does not flicker.
 * @returns {Reading<Reports[Verb]>}
 */
export function read(verb, { everyMs = EVERY_MS, steady = false, ...rest } = {}) {
  const command = { verb, ...rest };
  const key = JSON.stringify(command);
  const data = steady ? [...earlier.values()].find((one) => one.steady && one.command.verb === verb)?.data : undefined;
  const query = queries.get(key) ?? earlier.get(key) ?? { command, everyMs, dueMs: 0, isOpen: false, steady, data };
  queries.set(key, query);
  return /** @type {Reading<Reports[Verb]>} */ (query);
}

/**
 * Returns a report only while it is up to date. Whatever is drawn outside `when` cannot be marked as outdated.
 * @template T
 * @param {Reading<T>} report
 */
export function current({ data, error }) {
  return error ? undefined : data;
}

/** @param {boolean} has */
export function setQuorum(has) {
  hasQuorum = has;
}

export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    [earlier, queries] = [queries, new Map()];
    view.draw();
    fetchDue();
  });
}

/** Fetches everything now, because something has changed. */
export function refresh() {
  for (const query of queries.values()) query.dueMs = 0;
}

/** Forgets all reports except those of the frame. */
export function leavePage() {
  for (const [key, query] of queries) {
    if (!URGENT.has(query.command.verb)) queries.delete(key);
  }
}

function fetchDue() {
  if (document.hidden) return;
  const all = [...queries.values()];
  const isOfPage = (/** @type {Query} */ query) => !URGENT.has(query.command.verb);
  const due = all.filter((query) => !query.isOpen && query.dueMs <= performance.now());
  const room = PAGE_CALLS_MAX - all.filter((query) => query.isOpen && isOfPage(query)).length;
  const longestDue = due.filter(isOfPage).sort((one, other) => one.dueMs - other.dueMs);
  for (const query of [...due.filter((one) => !isOfPage(one)), ...longestDue.slice(0, Math.max(room, 0))]) {
    void fetchOne(query);
  }
}

/** @param {Query} query */
async function fetchOne(query) {
  const began = performance.now();
  query.isOpen = true;
  try {
    Object.assign(query, { data: await fetched(query.command), error: undefined });
  } catch (error) {
    if (error instanceof Refusal && error.status === 401) view.loginEnded();
    query.error = error instanceof Error ? error.message : String(error);
  }
  query.isOpen = false;
  // A slow report is polled less often, so that an open page never keeps a node busy.
  const took = performance.now() - began;
  query.dueMs =
    performance.now() + (URGENT.has(query.command.verb) ? query.everyMs : Math.max(query.everyMs, took * 4));
  redraw();
}

/** @param {Command} command */
async function fetched(command) {
  if (!hasQuorum && !WITHOUT_QUORUM.has(command.verb)) throw new Error(NO_QUORUM);
  const { output, error } = await ask(command);
  // A health command prints its report and then exits with an error, so output takes precedence.
  if (error && output.length === 0) throw new Error(error);
  return LINES.has(command.verb) ? output : output[0];
}
