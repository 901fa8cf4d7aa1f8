// The map of a collection. Each shard is a column, from its WAL, through the query nodes of each replica, to its
// segments in the object store.

import { h } from "../dom.js";
import { count, counted, sentence, short, sum } from "../format.js";
import { current, read } from "../live.js";
import { detail, empty, failure, legend, pill, when } from "../widgets.js";

/** @import {Child} from "../dom.js" */

/** More marks in one box would not be told apart. */
const MARKS_MAX = 96;

export function mapLegend() {
  return legend(["served", "Searched"], ["loading", "Loading or moving"], ["missing", "Missing"], ["stored", "Stored"]);
}

/** @param {Collection} collection @param {Reports["segment list"] | undefined} stored */
export function map(collection, stored) {
  const shards = collection.virtual_channels;
  const channels = current(read("channel list"))?.channels;
  const log = (/** @type {string} */ _, /** @type {number} */ at) =>
    writer(channels?.find((one) => one.name === collection.physical_channels[at]));
  const titles = shards.map((name, at) => h("th", { scope: "col" }, `Shard ${at}`, detail(name)));
  const rows = [
    row("WAL", "takes the writes", shards.map(log)),
    replicaRows(collection),
    row(
      "Object store",
      stored?.next ? "a page of the segments" : "",
      shards.map((name) => files(name, stored)),
    ),
  ];
  return h("div.scroll", {}, h("table.map", {}, h("thead", {}, h("tr", {}, h("td"), titles)), h("tbody", {}, rows)));
}

/** @param {string} title @param {Child} about @param {Child[]} cells @param {number} [span] */
function row(title, about, cells, span) {
  const drawn = cells.map((cell) => h("td", { colspan: span }, h("div.boxes", {}, cell)));
  return h("tr", {}, h("th", { scope: "row" }, title, detail(about)), drawn);
}

/** @param {Channel | undefined} channel */
function writer(channel) {
  if (!channel) return null;
  if (channel.state === "assigned") return box(`streamingnode ${channel.node}`, channel.name);
  return box(pill("bad", "No streaming node"), failure(channel.waits_for) ?? channel.name);
}

/** @param {Collection} collection */
function replicaRows({ database, name, load_percent, virtual_channels: shards }) {
  const instead = (/** @type {Child} */ text) => row("Replicas", "", [text], shards.length);
  if (load_percent === null) return instead(empty("It is not loaded, so it cannot be searched."));
  const named = { options: { db: database }, arguments: [name] };
  const [plan, replicas] = [read("load plan", named), read("replica list", named).data?.replicas];
  const { data } = plan;
  if (!data || plan.error || !replicas) return instead(when({ error: plan.error }, () => null));
  const replicaRow = (/** @type {Replica} */ replica, /** @type {number} */ at) => {
    const cell = (/** @type {string} */ shard) => {
      const isHere = (/** @type {Placement} */ one) => one.replica === replica.id && one.channel === shard;
      return holders(data.channels.find(isHere), data.segments.filter(isHere));
    };
    const group = replica.group === "__default_resource_group" ? "default" : replica.group;
    return row(`Replica ${at + 1}`, `${members(replica)}, group ${group}`, shards.map(cell));
  };
  return replicas.map(replicaRow);
}

/** The query node inside a streaming node counts as a streaming node, as elsewhere. @param {Replica} replica */
function members({ nodes }) {
  const registered = read("node list", { options: { stale: true } }).data?.nodes;
  if (!registered) return counted(nodes.length, "node");
  const streaming = registered.filter((one) => one.role === "streamingnode" && nodes.includes(one.id)).length;
  return `${counted(nodes.length - streaming, "query node")}, ${counted(streaming, "streaming node")}`;
}

/** @param {Placement | undefined} delegator @param {Placement[]} segments */
function holders(delegator, segments) {
  const leading =
    delegator?.state === "served"
      ? box(`Milvus node ${delegator.node}`, "delegator: leads the searches")
      : box(
          pill(delegator?.node ? "warn" : "bad", "No delegator"),
          delegator?.node ? `Milvus node ${delegator.node} starts` : "",
        );
  const holder = (/** @type {[Id, Placement[]]} */ [node, held]) => {
    const drawn = marks(held, (one) => [
      one.state,
      `Segment ${one.segment}, ${counted(one.rows, "row")}: ${one.reason}`,
    ]);
    return box(node ? `querynode ${node}` : pill("bad", "No query node"), amounts(held), drawn);
  };
  return [leading, [...Map.groupBy(segments, (one) => one.node)].map(holder)];
}

/** @param {string} shard @param {Reports["segment list"] | undefined} stored */
function files(shard, stored) {
  const live = stored?.segments.filter((one) => one.vchannel === shard && one.state !== "dropped") ?? [];
  const ofState = (/** @type {[string, Segment[]]} */ [state, all]) =>
    box(
      sentence(state),
      amounts(all),
      marks(all, (one) => ["stored", `Segment ${one.id}, ${counted(one.rows, "row")}`]),
    );
  return live.length > 0 ? [...Map.groupBy(live, (one) => one.state)].map(ofState) : detail(stored && "No segments");
}

/** @param {{rows: number}[]} segments */
function amounts(segments) {
  const rows = sum(segments, (one) => one.rows);
  return `${counted(segments.length, "segment")}, ${counted(rows, "row", short)}`;
}

/** @param {Child} title @param {Child} about @param {Child} [content] */
function box(title, about, content) {
  return h("div.box", {}, h("b", {}, title), detail(about), content);
}

/**
 * A mark for each segment, wider for more rows. Unserved segments come first, so that the limit hides none.
 * @template {{rows: number, state: string}} T
 * @param {T[]} segments
 * @param {(segment: T) => [style: string, title: string]} describe
 */
function marks(segments, describe) {
  const most = segments.reduce((rows, one) => Math.max(rows, one.rows), 1);
  const sorted = segments.toSorted((one, other) => Number(one.state === "served") - Number(other.state === "served"));
  const mark = (/** @type {T} */ one) => {
    const [style, title] = describe(one);
    return h(`i.${style}`, { title, role: "img", style: { width: `${Math.round(10 + (22 * one.rows) / most)}px` } });
  };
  const rest = segments.length > MARKS_MAX && detail(`and ${count(segments.length - MARKS_MAX)} more`);
  return h("div.marks", {}, sorted.slice(0, MARKS_MAX).map(mark), rest);
}
