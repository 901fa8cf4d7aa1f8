// The overview's card about a live move from Milvus: which processes use Roost, what is copied, and what comes next.

import { h } from "../dom.js";
import { count, counted, latency, sentence } from "../format.js";
import { read } from "../live.js";
import { card, commandLine, facts, moment, mono, notice, pill, progress, table, when, withCode } from "../widgets.js";

/** @type {Record<Move["stage"], [Tone, string]>} */
const STAGES = {
  none: ["plain", "Not started"],
  forwarding: ["accent", "Forwarding"],
  holding: ["warn", "Cut: copying the rest"],
  ending: ["warn", "Cut: mixcoord is ending"],
  done: ["good", "Done"],
};

/** A cluster stays in the stage `done` for good, so only a visitor who has seen the move is told of its end. */
let hasSeenMove = false;

export function liveMove() {
  const report = read("migrate status");
  const stage = report.data?.stage ?? "none";
  if (stage !== "done") hasSeenMove = stage !== "none";
  return (
    hasSeenMove && card("Move from Milvus", when(report, stage === "done" ? result : state), pill(...STAGES[stage]))
  );
}

/** @param {Move} move */
function state(move) {
  const left = move.processes.filter((process) => !process.uses_roost);
  const all = move.processes.length;
  const copied = move.segments - move.segments_left;
  return [
    move.failure && notice(`The last cut has failed: ${move.failure}`),
    facts([
      ["Old etcd", [mono(move.etcd.join(", ")), ", root path ", mono(move.root_path)]],
      ["Began", moment(move.began_ms)],
      ["Processes", share(all - left.length, all, "use Roost")],
      ["Segments", share(copied, move.segments, "are copied")],
      ...(move.stage === "forwarding" ? [nextStep(move.blockers)] : []),
    ]),
    left.length > 0 &&
      table(left, "", [
        ["Still on the old etcd", (process) => process.name],
        ["Address", (process) => mono(process.address)],
      ]),
  ];
}

/** @param {number} done @param {number} all @param {string} verb */
function share(done, all, verb) {
  return all > 0 && [`${count(done)} of ${count(all)} ${verb}`, progress(done / all, "served")];
}

/** @param {string[]} blockers @returns {[string, import("../dom.js").Child]} */
function nextStep(blockers) {
  if (blockers.length === 0) return ["Next", commandLine("roostctl migrate cutover")];
  return [counted(blockers.length, "blocker"), blockers.map((blocker) => h("p", {}, withCode(sentence(blocker))))];
}

/** @param {Move} move */
function result(move) {
  return facts([
    ["Calls of etcd waited", latency(move.held_for_ms)],
    ["Next", "Remove mixcoord, send the clients to Roost, and check your data."],
  ]);
}
