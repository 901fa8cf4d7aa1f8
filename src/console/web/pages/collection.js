// One collection: its map, indexes, segments, history, snapshots, schema and events.

import { button } from "../action.js";
import { h } from "../dom.js";
import { bytes, count, qualified, sentence } from "../format.js";
import { current, read } from "../live.js";
import { filter, href, withFilters } from "../route.js";
import {
  card,
  continuation,
  detail,
  facts,
  failure,
  heading,
  mono,
  pill,
  progress,
  sideBySide,
  table,
  when,
} from "../widgets.js";
import { loadState } from "./collections.js";
import { timeline } from "./events.js";
import { history } from "./history.js";
import { describeLoad, isPartial, loadButton, releaseButton } from "./load.js";
import { map, mapLegend } from "./map.js";
import { snapshots } from "./snapshots.js";

/** Lower ids are those of Milvus' hidden fields, RowID and Timestamp. */
const FIRST_USER_FIELD = 100;

/** @param {string} db @param {string} name */
export function collection(db, name) {
  const described = read("collection describe", { options: { db }, arguments: [name] });
  const segments = read("segment list", { options: { db, collection: name, after: filter("after") } });
  const indexes = read("index list", { options: { db, collection: name } });
  // Without a current answer it may have been dropped, so nothing of the last one is shown.
  const found = current(described);
  const title = [
    h("a.muted", { href: href("collections") }, "Collections"),
    h("span.muted", {}, " / "),
    qualified(db, name),
  ];
  const about = found && [loadState(found, isPartial(found)), " ", found.description];
  return [
    heading(title, about, found && actions(found)),
    when({ data: found, error: described.error }, (one) => [
      card("Map", map(one, current(segments)), mapLegend()),
      card(
        "Indexes",
        when(indexes, (page) => indexTable(page.indexes)),
      ),
      card("Segments", when(segments, segmentTable)),
      history(db, one.name),
      snapshots(db, one.name),
      sideBySide(card("Fields", fields(one)), card("Details", details(one))),
      card("Recent changes", changes(one.id)),
    ]),
  ];
}

/** @param {Collection} one */
function actions(one) {
  const compact = button("Compact", {
    question: `Compact ${qualified(one.database, one.name)}?`,
    effect: "Data nodes merge its small segments, and remove deleted rows.",
    command: { verb: "compaction run", options: { db: one.database }, arguments: [one.name] },
  });
  return [compact, one.load_percent === null ? loadButton(one) : releaseButton(one)];
}

/** While a replacement is switching, its loaded copies count. @param {Index} one */
function indexedShare(one) {
  if (one.state === "switching") return one.copies ? one.switched_copies / one.copies : 0;
  return one.segments ? one.indexed_segments / one.segments : 1;
}

/** @param {Index[]} indexes @param {import("../widgets.js").Column<Index>[]} first Columns before the usual ones. */
export function indexTable(indexes, ...first) {
  /** @type {Record<string, Tone>} */
  const tones = { finished: "good", failed: "bad" };
  return table(indexes, "There is no index, so the collection cannot be loaded.", [
    ...first,
    ["Index", (one) => [h("b", {}, one.name), detail(one.type)]],
    ["State", (one) => pill(tones[one.state] ?? "warn", sentence(one.state))],
    ["Segments", (one) => progress(indexedShare(one))],
    ["Last error", (one) => failure(one.reason) ?? "–", "wide"],
  ]);
}

/** @param {Reports["segment list"]} page */
function segmentTable(page) {
  const rows = table(page.segments, "It has no segments yet.", [
    ["Segment", (one) => mono(one.id)],
    ["State", (one) => [pill(one.state === "flushed" ? "good" : "plain", sentence(one.state)), " ", one.level]],
    ["Rows", (one) => count(one.rows), "number"],
    ["Deleted", (one) => count(one.deleted_rows), "number"],
    ["Size", (one) => bytes(one.disk_bytes), "number"],
    ["Explanation", (one) => explanation(one.id), "wide"],
  ]);
  return [rows, continuation("after", page.next)];
}

/** @param {Id} id */
function explanation(id) {
  if (filter("segment") !== String(id)) return h("a", { href: withFilters({ segment: id }) }, "Explain");
  const causes = (/** @type {Reports["segment explain"]} */ found) =>
    found.causes.map((cause) => h("p", {}, h("b", {}, `Not ${cause.lacks}: `), cause.text));
  return when(read("segment explain", { arguments: [id] }), causes);
}

/** @param {Collection} one */
function fields(one) {
  const own = one.fields.filter((field) => field.id >= FIRST_USER_FIELD);
  return table(own, null, [
    ["Field", (field) => h("b", {}, field.name)],
    ["Type", (field) => field.type],
    ["Attributes", (field) => [...field.attributes, ...pairs(field.params)].join(", "), "wide"],
  ]);
}

/** @param {Collection} one */
function details(one) {
  return facts([
    ["Id", mono(one.id)],
    ["Database", one.database],
    ["Aliases", one.aliases.join(", ")],
    ["Partitions", count(one.partitions)],
    ["Load", one.load_percent !== null && describeLoad(one)],
    ["Consistency", one.consistency],
    ["Created by", one.created_by],
    ["Properties", pairs(one.properties).join(", ")],
  ]);
}

/** @param {Record<string, string>} values */
function pairs(values) {
  return Object.entries(values).map(([key, value]) => `${key} = ${value}`);
}

/** @param {Id} id */
function changes(id) {
  const kind = "collection,partition,index,load,collection-snapshot,restore";
  return when(read("event list", { options: { last: 100, kind, "collection-id": id }, everyMs: 5000 }), timeline);
}
