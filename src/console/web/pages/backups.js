// The cluster's retained backups, and how far back they reach.

import { button } from "../action.js";
import { bytes, date, relative } from "../format.js";
import { current, read } from "../live.js";
import { card, detail, failure, heading, moment, mono, pill, table, tiles, when } from "../widgets.js";

export function backups() {
  const found = read("backup list");
  const usable = current(found)?.backups.filter((backup) => !backup.missing && !backup.fault) ?? [];
  const [newest, oldest] = [usable[0], usable.at(-1)];
  const url = read("config show", { arguments: ["backup.url"], everyMs: 30_000 }).data?.settings[0]?.value;
  const write = button("Back up now", {
    question: "Write a backup?",
    effect: "The leader flushes all collections, and writes and verifies it, while all calls go on.",
    command: { verb: "backup now" },
    role: "admin",
  });
  const ifNone =
    url === "" ? "Backups are off. Set backup.url on all nodes to turn them on." : "There is no backup yet.";
  return [
    heading("Backups", "Copies of all metadata. The files that they name are kept in the object store.", url && write),
    tiles([
      ["Newest", newest && relative(newest.time_ms), newest && date(newest.time_ms)],
      ["Reaches back to", oldest && relative(oldest.time_ms), oldest && date(oldest.time_ms)],
      ["Usable", current(found) && usable.length, url],
    ]),
    card(
      "Kept backups",
      when(found, (list) => backupTable(list.backups, ifNone)),
    ),
  ];
}

/** @param {Backup} backup */
function state({ missing, fault, unflushed }) {
  if (missing) return pill("bad", "Missing");
  if (fault) return [pill("bad", "Verification failed"), detail(failure(fault))];
  return unflushed ? [pill("warn", "Incomplete"), detail(unflushed)] : pill("good", "Kept");
}

/** @param {Backup[]} all @param {string} ifNone */
function backupTable(all, ifNone) {
  const verify = (/** @type {Backup} */ { name }) =>
    button("Verify", {
      question: `Verify ${name}?`,
      effect: "The leader restores it into a scratch folder, and looks for its files in the object store.",
      command: { verb: "backup verify", arguments: [name] },
    });
  return table(all, ifNone, [
    ["Backup", (backup) => mono(backup.name), "wide"],
    ["State", state, "wide"],
    ["Written", (backup) => moment(backup.time_ms)],
    ["Size", (backup) => bytes(backup.bytes), "number"],
    ["Actions", verify, "actions"],
  ]);
}
