// The buttons that load and release a collection. The cluster forgets a released load's replicas, partitions and fields,
// so the browser keeps them, and offers them for the next load.

import { button } from "../action.js";
import { counted, qualified } from "../format.js";

const DEFAULT_GROUP = "__default_resource_group";

/** @param {Collection} one */
export function isPartial({ loaded_partitions, loaded_fields }) {
  return loaded_partitions.length > 0 || loaded_fields.length > 0;
}

/** @param {Collection} one */
export function describeLoad(one) {
  const groups = namedGroups(one);
  const only = (/** @type {string} */ noun, /** @type {string[]} */ names) =>
    names.length > 0 ? `only the ${noun} ${names.join(", ")}` : `all ${noun}`;
  const replicas = counted(one.resource_groups.length, "replica") + (groups && ` in ${groups}`);
  return [replicas, only("partitions", one.loaded_partitions), only("fields", one.loaded_fields)].join("; ");
}

/** Returns the group of each replica, or nothing if all are in the default one. @param {Collection} one */
function namedGroups({ resource_groups: groups }) {
  return groups.every((group) => group === DEFAULT_GROUP) ? "" : groups.join(",");
}

/** @param {Collection} one */
function storageKey({ id }) {
  return `roost.load.${id}`;
}

/** @param {Collection} one */
export function releaseButton(one) {
  const replicas = String(one.resource_groups.length);
  const texts = [replicas, namedGroups(one), one.loaded_partitions.join(","), one.loaded_fields.join(",")];
  return button("Release", {
    question: `Release ${qualified(one.database, one.name)}?`,
    effect: `Its searches fail until it is loaded again. The cluster forgets its load: ${describeLoad(one)}.`,
    command: { verb: "load release", options: { db: one.database }, arguments: [one.name] },
    onDone: () => localStorage.setItem(storageKey(one), JSON.stringify(texts)),
    isGrave: true,
  });
}

/** @param {Collection} one */
export function loadButton(one) {
  /** @type {string[]} */
  const last = JSON.parse(localStorage.getItem(storageKey(one)) ?? "[]");
  const origin =
    last.length > 0 ? "These values are from its last release in this browser." : "No earlier load counts.";
  const fields = [
    { label: "Replicas", placeholder: "as configured, or 1" },
    { label: "Resource groups", placeholder: "as configured" },
    { label: "Partitions", placeholder: "all" },
    { label: "Fields", placeholder: "all" },
  ];
  return button("Load", {
    question: `Load ${qualified(one.database, one.name)}?`,
    effect: `Query nodes take it into their memory, and then it can be searched. ${origin}`,
    fields: fields.map((field, at) => ({ ...field, value: last[at] ?? "" })),
    command: (replicas, group, partition, field) => ({
      verb: "load start",
      options: { db: one.database, replicas, group, partition, field },
      arguments: [one.name],
    }),
    onDone: () => localStorage.removeItem(storageKey(one)),
  });
}
