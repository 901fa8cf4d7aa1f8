// The layout around every page: the navigation, the health status and the current user.

import { isLoggedIn } from "./api.js";
import { leader, problems, status, verdict } from "./cluster.js";
import { h } from "./dom.js";
import { sentence } from "./format.js";
import { icon } from "./icons.js";
import { href } from "./route.js";
import { notice, pill } from "./widgets.js";

/** @import {Child} from "./dom.js" */
/** @import {IconName} from "./icons.js" */

const THEME = "roost.theme";

export function brand() {
  return [h("img", { src: "icon.svg", alt: "", width: 28, height: 28 }), "Roost"];
}

/**
 * @param {{names: IconName[], current: string, key: string}} pages
 * @param {Visitor} visitor
 * @param {Child} account The button to log in or out.
 * @param {Child} content
 */
export function frame({ names, current, key }, visitor, account, content) {
  const link = (/** @type {IconName} */ name) =>
    h("a", { href: href(name), "aria-current": name === current && "page" }, icon(name), sentence(name));
  const side = h(
    "aside",
    {},
    h("a.brand", { href: href("overview") }, brand()),
    h("nav", { "aria-label": "Pages" }, names.map(link)),
    h("small.muted", {}, `Node ${visitor.node} · Roost ${visitor.version}`),
  );
  const skip = h("button.skip", { onclick: focusHeading }, "Skip to the content");
  const { error } = problems();
  const silence = error && notice(`${sentence(error)}. What you see may be outdated: try another node's console.`);
  const main = h("main", { "data-key": key }, h("div.silence", { role: "alert" }, silence), content);
  return [skip, side, h("div.content", {}, top(visitor, account), main)];
}

/** @param {Visitor} visitor @param {Child} account */
function top(visitor, account) {
  const { tone, text } = verdict();
  const id = leader()?.member.id;
  const leads = status().data && !status().error && (id ? `Node ${id} leads` : "No leader");
  const name = visitor.name ?? (isLoggedIn() ? "by the secret" : "on this machine");
  const theme = h(
    "button.bare",
    { "aria-label": "Switch between light and dark", onclick: switchTheme },
    icon("theme"),
  );
  return h(
    "header.top",
    {},
    h("a", { href: href("overview"), "aria-live": "polite" }, pill(tone, text)),
    h("span.muted", { id: "leader" }, leads),
    h("div.tools", {}, h("span.muted.who", {}, `${visitor.role} · ${name}`), account, theme),
  );
}

export function focusHeading() {
  document.querySelector("h1")?.focus({ preventScroll: true });
}

export function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(THEME) ?? "";
}

function switchTheme() {
  const ofSystem = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  if (localStorage.getItem(THEME) && localStorage.getItem(THEME) !== ofSystem) localStorage.removeItem(THEME);
  else localStorage.setItem(THEME, ofSystem === "dark" ? "light" : "dark");
  applyTheme();
}
