// Who may do what, and why a call is denied.

import { h, submitted } from "../dom.js";
import { count, qualified, sentence } from "../format.js";
import { read } from "../live.js";
import { filter, setFilters } from "../route.js";
import { card, empty, heading, mono, pill, search, sideBySide, table, when } from "../widgets.js";

const SHOWN = 100;
const SLOWLY = { everyMs: 10_000 };

export function access() {
  return [
    heading(
      "Access",
      "Operators use roostctl and this console. Users are Milvus' clients.",
      search("match", "Find by name"),
    ),
    card("May a user do this?", [question(), h("div", { role: "status" }, answer())]),
    sideBySide(
      card("Operators", when(read("operator list", SLOWLY), operators)),
      card("Users", when(read("user list", SLOWLY), users)),
    ),
    card("Grants", when(read("grant list", SLOWLY), grants)),
  ];
}

const FIELDS = { user: "alice", privilege: "Search", database: "default", collection: "books", address: "10.0.0.7" };

function question() {
  const onsubmit = (/** @type {Event} */ event) => {
    const field = submitted(event);
    setFilters(Object.fromEntries(Object.keys(FIELDS).map((name) => [name, field(name).trim()])));
  };
  const input = (/** @type {[string, string]} */ [name, example], /** @type {number} */ at) =>
    h("label", {}, sentence(name), h("input", { name, placeholder: example, value: filter(name), required: at < 2 }));
  return h("form.inline", { onsubmit }, Object.entries(FIELDS).map(input), h("button.primary", {}, "Explain"));
}

function answer() {
  if (!filter("user") || !filter("privilege")) return null;
  const options = { database: filter("database"), collection: filter("collection"), address: filter("address") };
  const found = read("grant explain", { options, arguments: [filter("user"), filter("privilege")] });
  // The form may already have other texts, so the answer repeats its question.
  const object = qualified(options.database || "default", options.collection || "*");
  const asked = `${filter("user")}, ${filter("privilege")} on ${object}${options.address && ` from ${options.address}`}`;
  return when(found, (result) => h("p.answer", {}, decision(result), " ", h("b", {}, asked), ": ", result.reason));
}

/** @param {Reports["grant explain"]} result */
function decision({ allowed, depends_on_address }) {
  if (depends_on_address) return pill("warn", "Depends");
  return allowed ? pill("good", "Allowed") : pill("bad", "Denied");
}

/** @template {object} Row @param {Row[]} all @param {string} ifNone @param {import("../widgets.js").Column<Row>[]} columns */
function filtered(all, ifNone, columns) {
  const wanted = filter("match").toLowerCase();
  const rows = all.filter((row) => Object.values(row).join(" ").toLowerCase().includes(wanted));
  const rest = rows.length > SHOWN && empty(`and ${count(rows.length - SHOWN)} more; find them by name`);
  return [table(rows.slice(0, SHOWN), wanted ? "No name matches." : ifNone, columns), rest];
}

/** @param {Reports["operator list"]} list */
function operators(list) {
  return filtered(list.operators, "There is none. roostctl operator add makes one.", [
    ["Name", (one) => h("b", {}, one.name), "wide"],
    ["Role", (one) => pill(one.role === "admin" ? "accent" : "plain", one.role)],
  ]);
}

/** @param {Reports["user list"]} list */
function users(list) {
  return filtered(list.users, "There is no user.", [
    ["Name", (one) => h("b", {}, one.name)],
    ["Roles", (one) => one.roles.join(", ") || "–"],
    ["Description", (one) => one.description, "wide"],
  ]);
}

/** @param {Reports["grant list"]} list */
function grants(list) {
  return filtered(list.grants, "No role has a grant.", [
    ["Role", (one) => h("b", {}, one.role)],
    ["Privilege", (one) => one.privilege],
    ["Database", (one) => one.database],
    ["Object", (one) => one.object],
    ["Condition", (one) => mono(one.condition), "wide"],
    ["Granted by", (one) => one.grantor],
  ]);
}
