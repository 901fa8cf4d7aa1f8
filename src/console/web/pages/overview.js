// The landing page: the cluster's health, and each problem with its start time, cause and remedy.

import { now } from "../api.js";
import { alarmsOf, hasQuorum, problems, stateOf, status, toneOf, verdict } from "../cluster.js";
import { h } from "../dom.js";
import { bytes, clock, count, counted, duration, sentence, short, sum } from "../format.js";
import { icon } from "../icons.js";
import { current, read } from "../live.js";
import { href } from "../route.js";
import { card, collectionLink, commandLine, empty, pill, sideBySide, tiles, when, withCode } from "../widgets.js";
import { rateChart, recentCalls } from "./calls.js";
import { storedBytes, storedTotals } from "./collections.js";
import { timeline } from "./events.js";
import { liveMove } from "./move.js";
import { processes } from "./nodes.js";

/** Omits segment events, which are so frequent that they would hide all others. */
const NOTABLE = "leader,node,channel,database,collection,setting,operator,migration";

export function overview() {
  const found = current(problems());
  const events = read("event list", { options: { last: 50, kind: NOTABLE, stale: true } });
  return [
    banner(),
    h("div", {}, liveMove()),
    h("div.problems", {}, cards(found?.problems ?? []), !!found?.omitted && empty(`${count(found.omitted)} more`)),
    figures(),
    members(),
    sideBySide(
      card("Calls a second", when(recentCalls(), rateChart), h("a", { href: href("calls") }, "All calls")),
      card("Latest events", when(events, timeline), h("a", { href: href("events") }, "All events")),
    ),
  ];
}

function banner() {
  const { tone } = verdict();
  const [title, text] = summary();
  const words = h("div", {}, h("h1", { tabindex: -1 }, title), h("p", {}, text));
  return h(`section.banner.${tone}`, {}, icon(tone === "accent" ? "plain" : tone), words);
}

/** @returns {[title: string, text: string]} */
function summary() {
  const { data, error } = problems();
  if (error) return ["The state is unknown", "This page has lost its node, and keeps trying."];
  if (!data?.problems.length) {
    if (!data?.complete) return ["Checking…", "The leader has not reported yet."];
    const parts = "members, coordinators, Milvus' nodes and loaded collections";
    return ["All is well", `No problem with ${parts}. Checked at ${clock(data.checked_ms)}.`];
  }
  const all = counted(data.problems.length + data.omitted, "problem");
  if (data.state === "Healthy") return ["The cluster is well", `${all} of single databases.`];
  const partial = data.complete ? "" : " Without a leader only the members are checked, so there may be more.";
  const title =
    data.state === "Unhealthy" ? "The cluster cannot serve all calls" : "The cluster works, but needs attention";
  return [title, `${all}${data.problems.length > 1 ? ", the most serious first" : ""}.${partial}`];
}

/** Problems with the same remedy share a card. @param {Problem[]} all */
function cards(all) {
  const alike = Map.groupBy(all, (one) => JSON.stringify([one.kind, one.state, one.remedy, one.commands]));
  return [...alike.values()].map((same) => same[0] && problem(same[0], same));
}

/** @param {Problem} one @param {Problem[]} same All problems on the same card. */
function problem(one, same) {
  const isOfDatabase = one.state === "Healthy";
  const tone = toneOf(isOfDatabase ? "Degraded" : one.state);
  const label = pill(tone, isOfDatabase ? "One database" : one.state);
  const sinceMs = Math.min(...same.map((each) => each.since_ms));
  const since = h("span.muted", {}, `since ${clock(sinceMs)}, for ${duration(now() - sinceMs)}`);
  const more = same.length > 1 && h("span.muted", {}, ` (and ${same.length - 1} more like it)`);
  const why = (/** @type {Problem} */ { subject, cause, database, collection }) => [
    prose(more && !collection ? `${subject}: ${cause}` : cause),
    collection && h("p", {}, "Collection ", collectionLink(database ?? "default", collection)),
  ];
  return h(
    `article.card.problem.${tone}`,
    { "data-key": `${one.kind} ${one.subject}`, "data-kind": one.kind },
    h("header", {}, h("h2", {}, sentence(one.title), more), h("div.tools", {}, since, label)),
    h(
      "dl",
      {},
      h("dt", {}, "Why"),
      h("dd", {}, same.map(why)),
      h("dt", {}, "What to do"),
      h("dd", {}, prose(one.remedy), one.commands.map(commandLine)),
    ),
  );
}

/** @param {string} text */
function prose(text) {
  return h("p", {}, withCode(sentence(text)));
}

function figures() {
  const stored = storedTotals();
  const total = stored?.total;
  const files = stored?.counted_ms === null ? undefined : total;
  const registered = current(read("node list", { options: { stale: true } }))?.nodes;
  const workers = registered && processes(registered);
  const nodes = current(status())?.nodes;
  const answering = nodes && `${nodes.filter((node) => node.reachable).length} of ${nodes.length}`;
  const unknown = hasQuorum() ? "" : "unknown without a quorum";
  return tiles([
    ["Members", answering, "can be reached", href("nodes")],
    ["Milvus' nodes", workers?.length, workers && roles(workers), href("nodes")],
    [
      "Collections",
      total && count(total.collections),
      total ? counted(total.rows, "saved row", short) : unknown,
      href("collections"),
    ],
    [
      "Object store",
      files && bytes(storedBytes(files)),
      files ? `${bytes(files.garbage_bytes)} to be deleted` : unknown,
      href("storage"),
    ],
  ]);
}

/** @param {WorkerNode[]} workers */
function roles(workers) {
  const of = (/** @type {string} */ kind) => `${sum(workers, (one) => Number(one.role.startsWith(kind)))} ${kind}`;
  return ["query", "data", "streaming", "proxy"].map(of).join(", ");
}

function members() {
  const member = (/** @type {Member} */ node) => {
    const { id, name, address } = node.member;
    const running = !status().error && node.status && `up ${duration(node.status.uptime_ms)}`;
    return h(
      "a.tile.member",
      { href: href("nodes") },
      h(
        "div",
        {},
        h("b", {}, `Node ${id}`),
        alarmsOf(node).map((alarm) => pill("bad", alarm.kind)),
        pill(...stateOf(node)),
      ),
      h("small.muted", {}, [name, address.client, running].filter(Boolean).join(" · ")),
    );
  };
  return h("div.tiles.members", {}, status().data?.nodes.map(member));
}
