// Buttons that change something. Each asks for confirmation, and shows the roostctl command that it runs.

import { execute, shellLine } from "./api.js";
import { h, typed, update } from "./dom.js";
import { sentence } from "./format.js";
import { refresh } from "./live.js";
import { commandLine, notice } from "./widgets.js";

/**
 * @typedef {object} Action
 * @property {string} question
 * @property {string} effect What happens, in a sentence.
 * @property {Command | ((...texts: string[]) => Command)} command A function gets the texts of `fields`.
 * @property {{label: string, value: string, placeholder?: string, pattern?: string}[]} [fields]
 * @property {{option: string, label: string}} [consent] Replaces the button once a refusal has asked for this switch.
 * @property {{label: string, role: Role}} [afterPreview] The button and its role once `--dry-run` has run.
 * @property {() => void} [onDone] Runs after a success.
 * @property {Role} [role] The role that the node requires; default: operator.
 * @property {boolean} [isGrave] The action makes calls fail or deletes data.
 */

const ROLES = ["viewer", "operator", "admin"];
/** @type {Role} */
let role = "viewer";

/** @param {Role} visitors */
export function setRole(visitors) {
  role = visitors;
}

export function closeConfirmations() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
}

/** Returns why the visitor cannot do it, if so. @param {Role} needed */
function obstacle(needed) {
  return ROLES.indexOf(role) < ROLES.indexOf(needed) && `This needs the role ${needed}`;
}

/** @param {string} label @param {Action} action */
export function button(label, action) {
  const lack = obstacle(action.role ?? "operator");
  const disabled = Boolean(lack);
  const title = lack || action.question;
  const onclick = () => new Confirmation(label, action).show();
  return h("button", { type: "button", disabled, title, "data-key": action.question, onclick }, label);
}

class Confirmation {
  dialog = /** @type {HTMLDialogElement} */ (h("dialog", { "aria-labelledby": "question" }));
  /** @type {"asking" | "running" | "done"} */
  stage = "asking";
  /** @type {Pick<Outcome, "error" | "notes" | "texts">} */
  outcome = { error: null, notes: [], texts: [] };
  /** @type {Record<string, boolean>} */
  consents = {};
  /** Whether the outcome is the preview of the present texts. */
  isPreviewed = false;

  /** @param {string} label @param {Action} action */
  constructor(label, action) {
    this.label = label;
    this.action = action;
    this.texts = (action.fields ?? []).map((field) => field.value);
  }

  show() {
    this.dialog.onclose = () => this.dialog.remove();
    document.body.append(this.dialog);
    this.draw();
    this.dialog.showModal();
  }

  needsPreview() {
    return Boolean(this.action.afterPreview) && !this.isPreviewed;
  }

  command() {
    const { command } = this.action;
    const line = typeof command === "function" ? command(...this.texts) : command;
    return { ...line, options: { ...line.options, ...(this.needsPreview() && { "dry-run": true }), ...this.consents } };
  }

  offerConsent() {
    const { consent } = this.action;
    if (!consent || !this.outcome.error?.includes(`--${consent.option}`)) return;
    this.consents[consent.option] = true;
    this.label = consent.label;
  }

  /** @param {Event} event */
  async confirm(event) {
    event.preventDefault();
    if (this.stage !== "asking") return;
    this.stage = "running";
    this.draw();
    const unknown = (/** @type {Error} */ error) => ({ error: error.message, notes: [], texts: [] });
    this.outcome = await execute(this.command()).catch(unknown);
    this.stage = this.outcome.error || this.needsPreview() ? "asking" : "done";
    this.isPreviewed = Boolean(this.action.afterPreview) && !this.outcome.error;
    if (this.stage === "done") this.action.onDone?.();
    this.offerConsent();
    this.draw();
    this.dialog.querySelector(/** @type {"button"} */ (".buttons button"))?.focus();
    refresh();
  }

  draw() {
    const { question, effect } = this.action;
    const form = h(
      "form",
      { onsubmit: (event) => this.confirm(event) },
      h("h2", { id: "question" }, question),
      h("p.muted", {}, effect),
      h("div.fields", {}, this.fields()),
      commandLine(shellLine(this.command())),
      h("div", { role: "status" }, this.result()),
      this.buttons(),
    );
    update(this.dialog, [form]);
  }

  fields() {
    const readonly = this.stage !== "asking";
    return this.action.fields?.map(({ label, value, placeholder, pattern }, at) => {
      const oninput = (/** @type {Event} */ event) => {
        this.texts[at] = typed(event);
        if (this.isPreviewed) this.outcome.texts = [];
        this.isPreviewed = false;
        this.draw();
      };
      const input = h("input", { value, placeholder, pattern, autofocus: at === 0, readonly, oninput });
      return h("label", {}, label, input);
    });
  }

  result() {
    const { error, notes, texts } = this.outcome;
    if (this.stage === "running") return h("p.muted", {}, "Running…");
    const printed = texts.map((text) => h("pre", {}, text));
    const verdict = this.stage === "done" ? h("p.done", {}, "Done.") : error && notice(sentence(error));
    return [verdict, notes.map((note) => notice(note)), printed];
  }

  buttons() {
    const style = this.action.isGrave ? "grave" : "primary";
    // Enter alone must not change anything.
    const closing = { type: "button", autofocus: true, onclick: () => this.dialog.close() };
    const close = h("button", closing, this.stage === "asking" ? "Cancel" : "Close");
    const { afterPreview } = this.action;
    const label = this.needsPreview() ? "Preview" : (afterPreview?.label ?? this.label);
    const lack = this.isPreviewed && afterPreview && obstacle(afterPreview.role);
    const state = { disabled: this.stage === "running" || Boolean(lack), title: lack };
    return h("div.buttons", {}, close, this.stage !== "done" && h(`button.${style}`, state, label));
  }
}
