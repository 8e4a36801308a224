// The dialogs that change keys. Each calls `onChange(key)` when it has succeeded.
//
// Every change is a transaction on the revision that the person has seen, so it never overwrites
// what somebody else wrote in the meantime.

import * as api from "./api.js";
import { fromText, label, toPlainText } from "./bytes.js";
import { dialog, field, h } from "./dom.js";

const EDITED_BYTES_MAX = 256 << 10;

/** A text area would silently change binary data and carriage returns. */
export function isEditable({ value }) {
  return value.length <= EDITED_BYTES_MAX && !value.includes("\r") && toPlainText(value) !== null;
}

export function createKey(onChange) {
  const name = h("input.mono", { required: "", spellcheck: false });
  const text = editor("");
  const absent = () => ({ key: fromText(name.value), mod_revision: "0" });
  dialog({
    title: "New key",
    body: [field("Key", name), field("Value", text)],
    verb: "Create",
    action: () => put(absent(), fromText(text.value)).then(onChange),
  });
}

export function editKey(seen, onChange) {
  const text = editor(toPlainText(seen.value));
  dialog({
    title: "Edit value",
    body: [h("p.mono", label(seen.key)), field("Value", text)],
    verb: "Save",
    action: () => put(seen, fromText(text.value)).then(onChange),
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

function editor(text) {
  // Some browsers send what they spell-check to their vendor.
  return h("textarea.mono", { rows: 14, spellcheck: false }, text);
}

function put(seen, value) {
  const request = { key: btoa(seen.key), value: btoa(value), lease: seen.lease };
  return change(seen, { request_put: request });
}

async function change({ key, mod_revision }, operation) {
  const compare = [{ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision }];
  const { succeeded } = await api.call("kv/txn", { compare, success: [operation] });
  if (succeeded) return key;
  if (mod_revision === "0") throw new Error("This key already exists.");
  throw new Error("The key has changed since you opened it. Nothing was written; open it again.");
}
