// The settings in force on this node, and what differs between the nodes.

import { button } from "../action.js";
import { bytes } from "../format.js";
import { read, redraw } from "../live.js";
import { filter } from "../route.js";
import { card, choice, detail, heading, mono, notice, pill, search, table, when } from "../widgets.js";

const SLOWLY = { everyMs: 10_000 };
const TIME_UNITS = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000, ms: 1 });

/** @type {Map<string, string> | undefined} */
let meanings;

export function settings() {
  if (!meanings) void readMeanings();
  const scope = choice("all", "Which settings", [
    ["", "Changed"],
    ["yes", "All"],
  ]);
  return [
    heading("Settings", "A live setting changes on all members at once. The others need a restart."),
    card("On this node", when(read("config show", SLOWLY), own), search("match", "Find a setting"), scope),
    card("Different between the members", when(read("config diff", SLOWLY), differences)),
  ];
}

/** Reads the tables of the manual. In a row, `.c` after `a.b` stands for `a.c`. */
async function readMeanings() {
  meanings = new Map();
  const manual = await fetch("settings.md")
    .then((answer) => answer.text())
    .catch(() => (meanings = undefined));
  for (const [, cell = "", text = ""] of manual?.matchAll(/^\| (`.+?) \| .+? \| .+? \| (.+?) \|/gm) ?? []) {
    const keys = cell.replaceAll("`", "").split(", ");
    const plain = text.replaceAll(/\[(.+?)\]\(.+?\)|`/g, "$1");
    for (const key of keys) meanings?.set(key.startsWith(".") ? (keys[0] ?? "").replace(/\.\w+$/, key) : key, plain);
  }
  if (manual) redraw();
}

/** The manual explains a mapping with its first entry. @param {string} key */
function meaning(key) {
  return meanings?.get(key) ?? [...(meanings ?? [])].find(([entry]) => entry.startsWith(`${key}.`))?.[1];
}

/** Formats a time or a size in its largest unit. @param {Setting} setting */
function withUnit({ key, value }) {
  const amount = Number(value);
  if (!(amount > 0)) return null;
  const unit = key.endsWith("_ms") && TIME_UNITS.find(([, ms]) => amount % ms === 0);
  return unit ? `${amount / unit[1]} ${unit[0]}` : key.includes("_bytes") && bytes(amount);
}

/** @param {Reports["config show"]} shown */
function own(shown) {
  const wanted = filter("match").toLowerCase();
  const name = (/** @type {Setting} */ one) => shown.names[one.key] ?? one.key;
  // The cluster's value may equal the default, and still override the files.
  const isChanged = (/** @type {Setting} */ one) =>
    one.value !== one.default_value || one.pending !== null || one.origin === "cluster";
  const isShown = (/** @type {Setting} */ one) =>
    wanted ? name(one).toLowerCase().includes(wanted) : filter("all") || isChanged(one);
  const pending = (/** @type {Setting} */ one) => one.pending !== null && detail(`after a restart: ${one.pending}`);
  const rows = table(shown.settings.filter(isShown), "There is no such setting.", [
    ["Setting", (one) => [mono(name(one)), detail(meaning(one.key))], "widest"],
    ["Value", (one) => [mono(one.value), detail(withUnit(one)), pending(one)], "wide"],
    ["From", (one) => detail(one.origin), "wide"],
    ["Scope", (one) => pill(one.scope === "live" ? "accent" : "plain", one.scope)],
    ["Actions", (one) => one.scope === "live" && [one.origin === "cluster" && unset(one), set(one)], "actions"],
  ]);
  return [shown.ignored.map((one) => notice(`${one.key} is ignored: ${one.reason}`)), rows];
}

/** @param {Setting} setting */
function set({ key, value, default_value }) {
  return button("Change", {
    question: `Change ${key}?`,
    effect: `The value wins over the files of all members. The default is ${default_value || "empty"}.`,
    fields: [{ label: "Value", value }],
    command: (text) => ({ verb: "config set", arguments: [`${key}=${text}`] }),
    role: "admin",
  });
}

/** @param {Setting} setting */
function unset({ key }) {
  return button("Unset", {
    question: `Remove the cluster's value of ${key}?`,
    effect: "Each member takes the value of its files again, or the default.",
    command: { verb: "config unset", arguments: [key] },
    role: "admin",
  });
}

/** @param {Reports["config diff"]} diff */
function differences(diff) {
  /** @type {import("../widgets.js").Column<Difference>[]} */
  const ofNodes = diff.nodes.map((node) => [`Node ${node}`, (one) => mono(one.values[node] ?? null), "wide"]);
  const differing = diff.settings.filter((one) => one.differs);
  return table(differing, "All members have the same settings.", [["Setting", (one) => mono(one.key)], ...ofNodes]);
}
