// Roost's members, Milvus' nodes, and the channels that they write.

import { button } from "../action.js";
import { leader, stateOf, status } from "../cluster.js";
import { h } from "../dom.js";
import { count, counted, duration, latency } from "../format.js";
import { current, read } from "../live.js";
import { card, detail, failure, heading, moment, mono, notice, pill, progress, table, when } from "../widgets.js";

const BY_NUMBER = new Intl.Collator("en", { numeric: true });

export function nodes() {
  const alarms = current(read("alarm list"))?.alarms ?? [];
  const recoveries = current(read("node recoveries"))?.recoveries ?? [];
  const wal = current(read("wal status"));
  return [
    heading("Nodes", "The members of Roost, and the processes of Milvus that they coordinate."),
    alarms.length > 0 && card("Alarms", alarmTable(alarms)),
    wal?.change?.ended_ms === null && card(`Change of the WAL to ${wal.change.target}`, walChange(wal)),
    card("Members", when(status(), members)),
    card("Milvus' nodes", when(read("node list", { options: { stale: true } }), workers)),
    recoveries.length > 0 && card("Replaced query nodes", recoveryTable(recoveries)),
    card("Channels", when(read("channel list"), channels)),
  ];
}

/** @param {Reports["cluster status"]} cluster */
function members(cluster) {
  return table(cluster.nodes, "The cluster has no members yet.", [
    ["Node", ({ member }) => [h("b", {}, `Node ${member.id}`), detail(member.name)]],
    ["State", (node) => [pill(...stateOf(node)), node.error && detail(failure(node.error))]],
    ["Address", ({ member }) => mono(member.address.client)],
    ["Applied", (node) => node.status && count(node.status.applied_index), "number"],
    ["Behind", ({ member }) => member.lag_entries !== null && count(member.lag_entries), "number"],
    ["Sync, p99", (node) => node.status && latency(node.status.wal_sync_p99_us / 1000), "number"],
    ["Up", (node) => node.status && duration(node.status.uptime_ms), "number"],
    ["Version", (node) => node.status?.version],
    ["Actions", (node) => leader() && node.status?.state === "follower" && transfer(node.member.id), "actions"],
  ]);
}

/** @param {number} id */
function transfer(id) {
  return button("Make leader", {
    question: `Make node ${id} the leader?`,
    effect: "Calls wait for a moment, and none fails.",
    command: { verb: "leader transfer", arguments: [id] },
  });
}

/** @param {Alarm[]} alarms */
function alarmTable(alarms) {
  const disarm = (/** @type {Alarm} */ { kind, node_id }) =>
    button("Disarm", {
      question: `Clear the alarm ${kind}?`,
      effect: "It returns if its cause remains.",
      command: { verb: "alarm disarm", options: { kind, node: node_id || null } },
    });
  return table(alarms, null, [
    ["Alarm", (alarm) => pill("bad", alarm.kind)],
    ["Node", (alarm) => alarm.node_id || "all"],
    ["Message", (alarm) => alarm.message, "wide"],
    ["Actions", disarm, "actions"],
  ]);
}

/** Leaves out the query node inside each streaming node, which has the same id. @param {WorkerNode[]} registered */
export function processes(registered) {
  const streaming = new Set(registered.filter((one) => one.role === "streamingnode").map((one) => one.id));
  return registered.filter((one) => one.role !== "querynode" || !streaming.has(one.id));
}

/** @param {Reports["node list"]} list */
function workers(list) {
  const loads = read("quota describe", { everyMs: 5000 });
  const memory = new Map(current(loads)?.loads.map((one) => [one.id, one.memory_ratio]));
  const share = (/** @type {number | null | undefined} */ used) => (typeof used === "number" ? progress(used) : "–");
  const rows = table(processes(list.nodes), "No process of Milvus is registered.", [
    ["Node", (node) => [h("b", {}, `${node.role} ${node.id}`), detail(mono(node.address))]],
    ["State", workerState],
    ["Load", (node) => share(node.load)],
    ["Memory", (node) => share(memory.get(node.id))],
    ["Registered", (node) => moment(node.registered_ms)],
    ["Version", (node) => node.version],
    ["Actions", (node) => node.role !== "proxy" && [drain(node), freeze(node)], "actions"],
  ]);
  return [list.stale && notice("No leader confirms this list. It is the last one that this node knows."), rows];
}

/** @param {WorkerNode} node */
function workerState(node) {
  if (node.unsupported) return [pill("warn", "Unsupported"), detail(node.unsupported)];
  if (node.draining) return pill("warn", "Draining");
  return node.frozen ? pill("warn", "Frozen") : pill("good", "Registered");
}

/** @param {WorkerNode} node */
function drain({ id, role, draining }) {
  return button(draining ? "Stop draining" : "Drain", {
    question: draining ? `Let ${role} ${id} take work again?` : `Drain ${role} ${id}?`,
    effect: draining
      ? "The balancers use it again."
      : "Its segments and channels move away, so that it can be stopped.",
    command: { verb: "node drain", options: { undo: draining }, arguments: [id] },
  });
}

/** @param {WorkerNode} node */
function freeze({ id, role, frozen }) {
  return button(frozen ? "Unfreeze" : "Freeze", {
    question: `${frozen ? "Unfreeze" : "Freeze"} ${role} ${id}?`,
    effect: frozen ? "It gets new work again." : "It keeps what it has, and gets nothing new.",
    command: { verb: "node freeze", options: { undo: frozen }, arguments: [id] },
  });
}

/** @param {Recovery[]} recoveries */
function recoveryTable(recoveries) {
  return table(recoveries.slice(-10).reverse(), null, [
    ["Node", (one) => h("b", {}, `querynode ${one.node}`)],
    ["State", (one) => pill(one.state === "Completed" ? "good" : "warn", one.state)],
    ["Noticed", (one) => moment(one.detected_ms)],
    ["Segments", (one) => count(one.segments), "number"],
    ["Time left", (one) => (one.time_left_ms === null ? "–" : duration(one.time_left_ms)), "number"],
    ["Cause", (one) => [one.cause, one.failures.map((text) => detail(failure(text)))], "wide"],
  ]);
}

/** One row for each streaming node, because a cluster may have thousands of channels. @param {{channels: Channel[]}} list */
function channels(list) {
  const sorted = list.channels.toSorted((one, other) => BY_NUMBER.compare(one.name, other.name));
  const open = Map.groupBy(sorted, (one) => (one.state === "assigned" ? one.node : null));
  const mark = (/** @type {Channel} */ one) =>
    h(`span.chip.${one.state === "assigned" ? "served" : "missing"}`, { title: one.name }, one.name.split("_").at(-1));
  const reasons = (/** @type {Channel[]} */ all) => [...new Set(all.map((one) => one.waits_for))].map(failure);
  return table([...open], "There are no channels yet.", [
    ["Streaming node", ([node]) => (node === null ? pill("bad", "None") : h("b", {}, `streamingnode ${node}`))],
    [
      "Shards",
      ([, all]) =>
        counted(
          all.reduce((total, one) => total + one.vchannels, 0),
          "shard",
        ),
    ],
    ["Channels", ([, all]) => [h("div.chips", {}, all.map(mark)), reasons(all)], "wide"],
  ]);
}

/** @param {Reports["wal status"]} wal */
function walChange(wal) {
  const sorted = wal.channels.toSorted((one, other) => BY_NUMBER.compare(one.name, other.name));
  const done = sorted.filter((one) => one.stage === "done").length;
  const stages = table([...Map.groupBy(sorted, (one) => one.stage)], null, [
    ["Stage", ([stage]) => pill(stage === "done" ? "good" : "warn", stage ?? "")],
    ["Channels", ([, all]) => all.map((one) => one.name.split("_").at(-1)).join(", "), "wide"],
  ]);
  return [wal.change?.obstacle && notice(wal.change.obstacle), progress(done / sorted.length), stages];
}
