// The dialogs that change a key. Each calls `onChange(key)` when it has succeeded.
//
// Invariants:
// - Every change is a transaction on the revision that the user has seen, so it never overwrites
//   another client's write.
// - Unsaved text is discarded only after a confirmation. The editor is modal, so the ways to leave
//   it are Cancel, Escape, the browser's history and unloading the page.

import * as api from "./api.js";
import { fromText, label, toPlainText } from "./bytes.js";
import { button, dialog, dialogHeading, field, fill, form, h, load } from "./dom.js";
import { describeRange, isDenied, rangeOfKey } from "./keys/source.js";
import { syntaxWarning } from "./keys/validate.js";

const EDITED_BYTES_MAX = 256 << 10;

/** A text area would silently change binary data and mixed line ends. */
export function isEditable({ value }) {
  return value.length <= EDITED_BYTES_MAX && lineEndOf(value) && toPlainText(value) !== null;
}

/**
 * Returns the only kind of line end in a value, or null if it has several.
 * @param {string} value
 */
function lineEndOf(value) {
  const [first = "\n", ...others] = new Set(value.match(/\r\n|\r|\n/g));
  return others.length ? null : first;
}

export function createKey(granted, onChange) {
  const name = h("input.mono", { required: "", spellcheck: false, autocapitalize: "off" });
  const text = textArea("");
  const writable = `You may write ${granted.write.map(describeRange).join(", ")}`;
  const save = async () => {
    const key = fromText(name.value);
    if (!granted.mayChange(rangeOfKey(key))) throw new Error("Your roles do not allow this key.");
    onChange(await put({ key, mod_revision: "0" }, fromText(text.value)));
  };
  editor({
    title: "New key",
    body: [field("Key", name), granted.isRestricted && h("p.hint", writable), field("Value", text)],
    verb: "Create",
    isDirty: () => text.value !== "",
    save,
  });
}

export function editKey(seen, onChange) {
  // A text area has only line feeds.
  const lineEnd = lineEndOf(seen.value);
  const before = toPlainText(seen.value).replaceAll(lineEnd, "\n");
  const text = textArea(before);
  editor({
    title: "Edit value",
    body: [h("p.mono", label(seen.key)), field("Value", text)],
    verb: "Save",
    isDirty: () => text.value !== before,
    check: () => syntaxWarning(seen.key, before, text.value),
    save: () => put(seen, fromText(text.value.replaceAll("\n", lineEnd))).then(onChange),
  });
}

export function restoreKey(seen, revision, onChange) {
  dialog({
    title: `Restore the value of revision ${revision}?`,
    body: h("p.mono", label(seen.key)),
    verb: "Restore",
    action: async () => {
      const { value } = await api.get(seen.key, { revision });
      onChange(await put(seen, value));
    },
  });
}

export function deleteKey(seen, onChange) {
  dialog({
    title: "Delete this key?",
    body: h("p.mono", label(seen.key)),
    verb: "Delete",
    action: () => change(seen, { request_delete_range: { key: btoa(seen.key) } }).then(onChange),
  });
}

/** Writes a value with the lease of `seen`, if the key is still at its `mod_revision`. */
export function put(seen, value) {
  const request = { key: btoa(seen.key), value: btoa(value), lease: seen.lease };
  return change(seen, { request_put: request });
}

/** Opens a modal form. If `check` returns a warning, saving takes a second submit. */
function editor({ title, body, verb, isDirty, check = () => "", save }) {
  const problem = h("div");
  const submit = h("button.primary", verb);
  const open = new AbortController();
  let isWarned = false;
  const setWarned = (value) => {
    isWarned = value;
    fill(submit, value ? `${verb} anyway` : verb);
  };
  const close = () => {
    open.abort();
    modal.close();
    modal.remove();
  };
  const run = async () => {
    // The text is read-only from the check to the write, so the saved text is the checked one.
    const text = modal.querySelector("textarea");
    text.readOnly = true;
    try {
      const warning = !isWarned && (await check());
      if (!warning) return await save().then(close);
      setWarned(true);
      return h("p.notice", { role: "alert" }, warning);
    } finally {
      text.readOnly = false;
    }
  };
  const leave = () => {
    if (!isDirty()) return close();
    // A closed dialog stays in the document until its `close` event, which can be a frame later.
    if (modal.matches(":has(~ dialog[open])")) return;
    const body = h("p", "Your changes have not been saved.");
    dialog({ title: "Discard your changes?", body, verb: "Discard", action: async () => close() });
  };
  const buttons = h("div.actions", button("Cancel", leave), submit);
  const onSubmit = () => problem.ariaBusy || load(problem, run);
  const attributes = {
    "aria-label": title,
    oninput: () => setWarned(false),
    oncancel: (event) => {
      event.preventDefault();
      if (event.cancelable) leave();
    },
    // Browsers do not let a page cancel a repeated Escape.
    onclose: () => {
      if (open.signal.aborted) return;
      modal.showModal();
      leave();
    },
  };
  const content = form(onSubmit, dialogHeading(title), body, problem, buttons);
  const modal = h("dialog", attributes, content);
  const { signal } = open;
  addEventListener("hashchange", leave, { signal });
  addEventListener("beforeunload", (event) => isDirty() && event.preventDefault(), { signal });
  document.body.append(modal);
  modal.showModal();
}

function textArea(text) {
  // Some browsers send spell-checked text to their vendor.
  return h("textarea.mono", { rows: 14, spellcheck: false, autocapitalize: "off" }, text);
}

async function change({ key, mod_revision, lease }, operation) {
  const compare = [{ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision }];
  const { succeeded } = await api
    .call("kv/txn", { compare, success: [operation] })
    .catch((error) => {
      if (!isDenied(error)) throw error;
      const others = lease && operation.request_put ? ", or another key on its lease" : "";
      throw new Error(`Your roles do not allow changing this key${others}.`);
    });
  if (succeeded) return key;
  if (mod_revision === "0") throw new Error("This key already exists.");
  throw new Error("The key has changed since you opened it. Nothing was written; open it again.");
}
