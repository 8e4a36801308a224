// The modal form behind every change.
//
// Invariants:
// - A dialog stays open while its action runs, because a request cannot be recalled.
// - Escape, the browser's history and unloading the page discard typed text only after a
//   confirmation. So does Cancel, if the text is a key's value.
// - A double click opens one dialog, and confirms nothing that its first click has revealed.

import { settings, userText } from "./api.js";
import { button, fill, form, h, isDestructive, load } from "./dom.js";

/**
 * @typedef {object} DialogOptions
 * @property {string} title
 * @property {unknown} body
 * @property {string | (() => string)} verb A function is called after each input and attempt.
 * @property {() => Promise<unknown>} action The dialog closes if it succeeds, or shows its error.
 */

const TEXT_FIELDS = "textarea, input:not([type])";

/** The titles of the open dialogs. */
const openTitles = new Set();

/** @param {DialogOptions} options */
export function dialog(options) {
  if (!openTitles.has(options.title)) new Dialog(options).open();
}

/** A warning that a second submit of the same input overrides. */
export class Warning {
  /** @type {string | undefined} */
  #warned;
  #readInput;

  /** @param {() => string} readInput */
  constructor(readInput) {
    this.#readInput = readInput;
  }

  /** @param {string} verb */
  verb(verb) {
    return this.#warned === this.#readInput() ? `${verb} anyway` : verb;
  }

  /**
   * Fails with the text that `check` returns, unless that is empty or the user has seen it.
   * @param {() => string | Promise<string>} check
   */
  async raise(check) {
    const input = this.#readInput();
    if (input === this.#warned) return;

    const text = await check();
    if (!text) return;
    this.#warned = input;
    throw new Error(text);
  }
}

class Dialog {
  #options;
  #problem = h("div");
  #cancel = button("Cancel", () => this.#leave("textarea"));
  #submit = h("button.primary", { onclick: ignoreSecondClick });
  #closed = new AbortController();
  /** @type {HTMLDialogElement} */
  #element;

  /** @param {DialogOptions} options */
  constructor(options) {
    this.#options = options;

    const target = `${settings.cluster || location.host}, ${userText()}`;
    const heading = [h("h2", options.title), h("p.hint.target", target)];
    const buttons = h("div.actions", this.#cancel, this.#submit);
    const content = form(() => this.#run(), heading, options.body, this.#problem, buttons);
    this.#element = h("dialog", { "aria-label": options.title }, content);
  }

  open() {
    const { signal } = this.#closed;
    const onEscape = (/** @type {Event} */ event) => {
      event.preventDefault();
      if (event.cancelable) this.#leave(TEXT_FIELDS);
    };
    // Browsers do not let a page cancel a repeated Escape.
    const onForcedClose = () => {
      this.#element.showModal();
      this.#leave(TEXT_FIELDS);
    };
    const onUnload = (/** @type {Event} */ event) => {
      if (this.#isDirty(TEXT_FIELDS)) event.preventDefault();
    };
    this.#element.addEventListener("input", () => this.#showVerb(), { signal });
    this.#element.addEventListener("cancel", onEscape, { signal });
    this.#element.addEventListener("close", onForcedClose, { signal });
    addEventListener("hashchange", () => this.#leave(TEXT_FIELDS), { signal });
    addEventListener("beforeunload", onUnload, { signal });

    openTitles.add(this.#options.title);
    this.#showVerb();
    document.body.append(this.#element);
    this.#element.showModal();
  }

  async #run() {
    if (this.#problem.ariaBusy) return;

    this.#setBusy(true);
    await load(this.#problem, async () => {
      await this.#options.action();
      this.#close();
    });
    this.#setBusy(false);
    this.#showVerb();
  }

  /** @param {boolean} isBusy */
  #setBusy(isBusy) {
    this.#cancel.disabled = isBusy;
    // Text that is typed during a save would be lost when the dialog closes.
    for (const area of this.#element.querySelectorAll("textarea")) area.readOnly = isBusy;
  }

  #showVerb() {
    const { verb } = this.#options;
    const text = typeof verb === "string" ? verb : verb();
    fill(this.#submit, text).classList.toggle("danger", isDestructive(text));
  }

  /** @param {string} fields Selects the fields whose changes need a confirmation. */
  #leave(fields) {
    if (this.#problem.ariaBusy) return;
    if (!this.#isDirty(fields)) return this.#close();

    dialog({
      title: "Discard your changes?",
      body: h("p", "Your changes have not been saved."),
      verb: "Discard",
      action: async () => this.#close(),
    });
  }

  /** @param {string} fields */
  #isDirty(fields) {
    const inputs = /** @type {HTMLInputElement[]} */ ([...this.#element.querySelectorAll(fields)]);
    return inputs.some((input) => input.value !== input.defaultValue);
  }

  #close() {
    this.#closed.abort();
    openTitles.delete(this.#options.title);
    this.#element.close();
    this.#element.remove();
  }
}

/** @param {MouseEvent} event */
function ignoreSecondClick(event) {
  if (event.detail > 1) event.preventDefault();
}
