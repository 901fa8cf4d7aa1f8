// The calls of the last minutes, by method, database and user, and the slow ones with their phases.

import { chart, sparkline } from "../chart.js";
import { status } from "../cluster.js";
import { h } from "../dom.js";
import { bytes, count, latency, short, sum } from "../format.js";
import { read } from "../live.js";
import { filter, withFilters } from "../route.js";
import {
  bar,
  card,
  choice,
  detail,
  failure,
  heading,
  moment,
  notice,
  sideBySide,
  table,
  tiles,
  when,
} from "../widgets.js";

/** @import {Child} from "../dom.js" */

const MINUTES_MAX = 15;
const ROWS = 20;
const FILTERS = ["method", "database", "user"];
const PHASE_STYLES = ["first", "second", "third"];

export function calls() {
  const filters = Object.fromEntries(FILTERS.map((name) => [name, filter(name)]));
  const found = recentCalls({ ...filters, all: Boolean(filter("all")) });
  const chosen = FILTERS.filter(filter).map(chosenFilter);
  const scope = choice("all", "Which calls", [
    ["", "Work"],
    ["yes", "With housekeeping"],
  ]);
  return [
    heading("Calls", "Up to 15 minutes, at all members together. Grafana has the history.", chosen, scope),
    when(found, (found) => [
      h("div", {}, found.missing.length > 0 && notice(`Without the calls of node ${found.missing.join(" and ")}.`)),
      totals(found),
      sideBySide(card("Calls a second", rateChart(found)), card("Latency", latencyChart(found))),
      card(
        "By method",
        counts(clientsFirst(found.methods), "Method", (one) => [narrowing("method", one.method), detail(one.service)]),
      ),
      card("By database", byDatabase(found.databases)),
      card(
        "By user",
        counts(found.users, "User", (one) => (one.user ? narrowing("user", one.user) : "no name")),
      ),
      card("Slow calls", slowTable(found.slow)),
    ]),
  ];
}

/** Leaves out the time before any member had started. @param {Command["options"]} filters */
export function recentCalls(filters = {}) {
  const uptimes = status().data?.nodes.map((node) => node.status?.uptime_ms ?? 0) ?? [Infinity];
  const minutes = Math.min(Math.ceil(Math.max(...uptimes, 1) / 60_000), MINUTES_MAX);
  return read("call list", { options: { ...filters, minutes }, steady: true });
}

/** The routes of the REST API have no package. @param {{service: string}} method */
function isOfClients({ service }) {
  return service.endsWith(".MilvusService") || !service.includes(".");
}

/** Milvus' nodes call all the time, and would hide the users' calls. @param {Calls["methods"]} methods */
function clientsFirst(methods) {
  return methods.toSorted((one, other) => Number(isOfClients(other)) - Number(isOfClients(one)));
}

/** @template Row @param {Row[]} rows @param {string} ifNone @param {import("../widgets.js").Column<Row>[]} columns */
function firstRows(rows, ifNone, columns) {
  const shown = filter("rows") ? rows : rows.slice(0, ROWS);
  const all = h("a", { href: withFilters({ rows: "all" }) }, `Show all ${count(rows.length)}`);
  return [table(shown, ifNone, columns), shown.length < rows.length && h("footer", {}, all)];
}

/** @param {string} name */
function chosenFilter(name) {
  const link = { href: withFilters({ [name]: "" }), title: "Remove this filter" };
  return h("a.button", link, `${name}: ${filter(name)} ×`);
}

/** @param {string} name @param {string} value */
function narrowing(name, value) {
  return h("a.name", { href: withFilters({ [name]: value }) }, value);
}

/** @param {Calls} found */
function totals(found) {
  const all = (/** @type {(one: CallCounts) => number} */ of) => count(sum(found.methods, of));
  const ofClients = count(sum(found.methods.filter(isOfClients), (one) => one.calls));
  return tiles([
    ["Calls", all((one) => one.calls), `${ofClients} of clients; ${count(found.in_flight)} in progress`],
    ["Failed", all((one) => one.error + one.retry), "errors, and requests to retry"],
    ["Refused", all((one) => one.refused), "wrong or impossible requests"],
    ["Denied", all((one) => one.denied), "no login, or no privilege"],
  ]);
}

/** @param {Calls} found */
export function rateChart(found) {
  const perSecond = (/** @type {number[]} */ values) => values.map((value) => (value * 1000) / found.step_ms);
  return chart(found, short, [
    { label: "Calls", style: "first", values: perSecond(found.series.calls), isFilled: true },
    {
      label: "Failed, refused or denied",
      style: "missing",
      values: perSecond(found.series.failures).map((value) => value || null),
    },
  ]);
}

/** @param {Calls} found */
function latencyChart(found) {
  return chart(found, latency, [
    { label: "Median", style: "first", values: found.series.p50_ms },
    { label: "99th percentile", style: "second", values: found.series.p99_ms },
  ]);
}

/** @param {Calls["databases"]} databases */
function byDatabase(databases) {
  return counts(databases, "Database", (one) => narrowing("database", one.database), [
    ["Rows written", (one) => count(one.written_rows), "number"],
    ["Received", (one) => [bytes(one.received_bytes), detail(`${bytes(one.sent_bytes)} sent`)], "number"],
  ]);
}

/**
 * @template {CallCounts} Row
 * @param {Row[]} rows @param {string} title @param {(row: Row) => Child} name
 * @param {import("../widgets.js").Column<Row>[]} more
 */
function counts(rows, title, name, more = []) {
  const alarming = (/** @type {number} */ value) => (value ? failure(count(value)) : "0");
  return firstRows(rows, "There were no calls.", [
    [title, (one) => [name(one), detail(failure(one.last_error && `Last error: ${one.last_error}`))], "wide"],
    ["Over time", (one) => sparkline(one.series)],
    ["Calls", (one) => count(one.calls), "number"],
    ["Failed", (one) => alarming(one.error + one.retry), "number"],
    ["Refused", (one) => count(one.refused), "number"],
    ["Denied", (one) => alarming(one.denied), "number"],
    ["Median", (one) => latency(one.p50_ms), "number"],
    ["p99", (one) => latency(one.p99_ms), "number"],
    ...more,
  ]);
}

/** @param {SlowCall[]} slow */
function slowTable(slow) {
  return firstRows(slow, "No call took longer than log.slow_request_ms.", [
    ["When", (call) => [moment(call.time_ms), detail(`node ${call.node}`)]],
    ["Call", (call) => [h("b", {}, call.method), detail([call.user, call.source].filter(Boolean).join(" at "))]],
    ["Outcome", (call) => call.outcome],
    ["Took", (call) => latency(call.took_ms), "number"],
    ["Longest phases", (call) => [phases(call), call.trace_id && detail(`trace ${call.trace_id}`)], "wide"],
  ]);
}

/** @param {SlowCall} call */
function phases(call) {
  const longest = call.phases.toSorted((one, other) => other.ms - one.ms).slice(0, PHASE_STYLES.length);
  /** @type {[string, number][]} */
  const shares = longest.map((phase, at) => [PHASE_STYLES[at] ?? "", phase.ms / call.took_ms]);
  return [bar(...shares), detail(longest.map((phase) => `${phase.name} ${latency(phase.ms)}`).join(", "))];
}
