// The dialogs that change a key. Each calls `onChange(key)` when the key differs from what the page
// shows: after its own change, and after a conflict with another client's.

import { fromText, fullLabel, toPlainText } from "./bytes.js";
import { Warning, dialog } from "./dialog.js";
import { difference } from "./difference.js";
import { field, h, load } from "./dom.js";
import { Conflict, put, remove } from "./keys/change.js";
import { describeRange, rangeOfKey } from "./keys/source.js";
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
  const action = async () => {
    const key = fromText(name.value);
    if (!granted.mayChange(rangeOfKey(key))) throw new Error("Your roles do not allow this key.");
    await put({ key, mod_revision: "0" }, fromText(text.value));
    onChange(key);
  };
  dialog({
    title: "New key",
    body: [field("Key", name), granted.isRestricted && h("p.hint", writable), field("Value", text)],
    verb: "Create",
    action,
  });
}

/** After a conflict, the editor shows the other change, and the next submit overwrites it. */
export function editKey(opened, onChange) {
  const { key } = opened;
  // A text area has only line feeds.
  const lineEnd = lineEndOf(opened.value);
  const before = toPlainText(opened.value).replaceAll(lineEnd, "\n");
  const text = textArea(before);
  const theirs = h("div.conflict");
  const syntax = new Warning(() => text.value);
  let seen = opened;

  const action = async () => {
    await syntax.raise(() => syntaxWarning(key, before, text.value));
    try {
      await refreshAfter(put(seen, fromText(text.value.replaceAll("\n", lineEnd))), key, onChange);
    } catch (error) {
      if (!(error instanceof Conflict)) throw error;
      seen = error.current ?? { key, mod_revision: "0" };
      await load(theirs, () => conflictView(opened, error.current));
      throw error;
    }
  };
  dialog({
    title: "Edit value",
    body: [h("p.mono", fullLabel(key)), field("Value", text), theirs],
    verb: () => syntax.verb(seen === opened ? "Save" : "Overwrite"),
    action,
  });
}

async function conflictView(opened, current) {
  if (!current) return h("p", "Overwrite creates the key again, without a lease.");

  const text = `Revision ${current.mod_revision} has this change. Overwrite replaces it:`;
  return [h("p", text), await difference(opened.value, current.value)];
}

export function restoreKey(seen, version, onChange) {
  dialog({
    title: `Restore the value of revision ${version.mod_revision}?`,
    body: h("p.mono", fullLabel(seen.key)),
    verb: "Restore",
    action: () => refreshAfter(put(seen, version.value), seen.key, onChange),
  });
}

export function deleteKey(seen, onChange) {
  dialog({
    title: "Delete this key?",
    body: h("p.mono", fullLabel(seen.key)),
    verb: "Delete",
    action: () => refreshAfter(remove(seen), seen.key, onChange),
  });
}

/** Waits for a change, and calls `onChange` if it succeeds or meets a conflict. */
export async function refreshAfter(change, key, onChange) {
  try {
    await change;
  } catch (error) {
    if (error instanceof Conflict) onChange(key);
    throw error;
  }
  onChange(key);
}

function textArea(text) {
  // Some browsers send spell-checked text to their vendor.
  return h("textarea.mono", { rows: 14, spellcheck: false, autocapitalize: "off" }, text);
}
