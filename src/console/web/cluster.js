// The two reports that every page has: the problems, and the status of the members.

import { counted } from "./format.js";
import { read } from "./live.js";

export const problems = () => read("problems", { options: { cached: true }, everyMs: 1000 });
export const status = () => read("cluster status", { everyMs: 500 });

/** @param {State} state @returns {Tone} */
export function toneOf(state) {
  return /** @type {const} */ ({ Healthy: "good", Degraded: "warn", Unhealthy: "bad" })[state];
}

export function hasQuorum() {
  return !problems().data?.problems.some((problem) => problem.kind === "no_quorum");
}

/** Ignores a leader that has lost its quorum but still reports itself as the leader. */
export function leader() {
  const { data, error } = status();
  if (!data || error || !hasQuorum()) return undefined;
  const voters = data.nodes.filter((node) => node.member.role === "voter");
  if (2 * voters.filter((node) => node.reachable).length <= voters.length) return undefined;
  return data.nodes.find((node) => node.member.id === data.leader && node.status?.state === "leader");
}

/** @returns {{tone: Tone, text: string}} */
export function verdict() {
  const { data, error } = problems();
  if (error) return { tone: "bad", text: "No answer" };
  if (!data) return { tone: "plain", text: "Checking" };
  if (data.state !== "Healthy") {
    return { tone: toneOf(data.state), text: counted(data.problems.length + data.omitted, "problem") };
  }
  return data.complete ? { tone: "good", text: "Healthy" } : { tone: "plain", text: "Checking" };
}

/** A member that has withdrawn does not know its own alarm, but the leader does. @param {Member} node */
export function alarmsOf(node) {
  return (leader() ?? node).status?.alarms.filter((alarm) => alarm.node_id === node.member.id) ?? [];
}

/** @param {Member} node @returns {[Tone, string]} */
export function stateOf(node) {
  if (status().error) return ["plain", "Unknown"];
  if (!node.status) return ["bad", "No answer"];
  if (node.member.id === leader()?.member.id) return ["accent", "Leader"];
  if (!leader()) return ["warn", "No leader"];
  if (alarmsOf(node).some((alarm) => alarm.kind === "NOSPACE")) return ["warn", "Short of space"];
  if (node.status.state === "follower") return ["good", "Follower"];
  return ["warn", node.status.state];
}
