// Starts the console, and chooses what to render: the login form, or the page in the URL.

import { setRole } from "./action.js";
import * as api from "./api.js";
import { hasQuorum, verdict } from "./cluster.js";
import { h, update } from "./dom.js";
import { sentence } from "./format.js";
import { applyTheme, focusHeading, frame } from "./frame.js";
import { leavePage, redraw, setQuorum, start } from "./live.js";
import { login } from "./login.js";
import { access } from "./pages/access.js";
import { backups } from "./pages/backups.js";
import { calls } from "./pages/calls.js";
import { collection } from "./pages/collection.js";
import { collections } from "./pages/collections.js";
import { events } from "./pages/events.js";
import { nodes } from "./pages/nodes.js";
import { overview } from "./pages/overview.js";
import { settings } from "./pages/settings.js";
import { storage } from "./pages/storage.js";
import { tasks } from "./pages/tasks.js";
import { path } from "./route.js";
import { empty } from "./widgets.js";

const PAGES = { overview, nodes, collections, tasks, calls, storage, events, access, backups, settings };
const NAMES = /** @type {(keyof typeof PAGES)[]} */ (Object.keys(PAGES));
const RETRY_MS = 1000;

/** @type {Visitor | "unknown" | "refused"} */
let visitor = "unknown";
let shownPath = path().join("/");

function draw() {
  const root = /** @type {HTMLElement} */ (document.getElementById("app"));
  if (visitor === "unknown") return update(root, [empty("Waiting for the node…")]);
  if (visitor === "refused") return update(root, [login(identify)]);
  const [name, database, collectionName] = path();
  const current = NAMES.find((known) => known === name) ?? "overview";
  setQuorum(hasQuorum());
  const isOfCollection = current === "collections" && database && collectionName;
  const content = isOfCollection ? collection(database, collectionName) : PAGES[current]();
  update(root, frame({ names: NAMES, current, key: shownPath }, visitor, account(), content));
  document.title = `${verdict().text} · ${collectionName ?? sentence(current)} · Roost`;
}

function account() {
  const leave = () => {
    api.logOut();
    refuse();
  };
  return h("button", { onclick: leave }, api.isLoggedIn() ? "Log out" : "Log in");
}

function refuse() {
  visitor = "refused";
  document.title = "Roost";
  redraw();
}

/** @returns {Promise<void>} */
async function identify() {
  const wasLoggedIn = api.isLoggedIn();
  try {
    visitor = await api.visitor();
    setRole(visitor.role);
    redraw();
  } catch (error) {
    // On loopback, a user whose session has expired may not need to log in.
    if (error instanceof api.Refusal && error.status === 401) return wasLoggedIn ? identify() : refuse();
    setTimeout(identify, RETRY_MS);
  }
}

function navigate() {
  const isNewPage = shownPath !== path().join("/");
  shownPath = path().join("/");
  if (isNewPage) leavePage();
  redraw();
  if (!isNewPage) return;
  scrollTo(0, 0);
  requestAnimationFrame(focusHeading);
}

applyTheme();
addEventListener("hashchange", navigate);
start({ draw, loginEnded: refuse });
redraw();
void identify();
