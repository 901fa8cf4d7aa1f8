// Starts the console, and chooses what to render: the login form, or the page in the URL.

import { closeConfirmations, setRole } from "./action.js";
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
const IDENTIFY_EVERY_MS = 2000;

/** @type {Visitor | "unknown" | "refused"} */
let visitor = "unknown";
/** Counts the changes of `visitor`, so that a late answer about an earlier login is ignored. */
let generation = 0;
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
  generation += 1;
  visitor = "refused";
  closeConfirmations();
  document.title = "Roost";
  redraw();
}

/** @returns {Promise<void>} */
async function identify() {
  const wasLoggedIn = api.isLoggedIn();
  const asked = ++generation;
  try {
    const found = await api.visitor();
    if (asked !== generation) return;
    // A confirmation was asked of the earlier visitor.
    if (JSON.stringify(found) !== JSON.stringify(visitor)) closeConfirmations();
    visitor = found;
    setRole(found.role);
    redraw();
  } catch (error) {
    if (asked !== generation) return;
    // On loopback, a user whose session has expired may not need to log in.
    if (error instanceof api.Refusal && error.status === 401) return wasLoggedIn ? identify() : refuse();
  }
  // An admin may change the role at any time.
  setTimeout(() => asked === generation && identify(), IDENTIFY_EVERY_MS);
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
// Another tab has logged in or out.
addEventListener("storage", identify);
start({ draw, loginEnded: refuse });
redraw();
void identify();
