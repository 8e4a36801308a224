// The last versions of a deleted key, and its restoration.
//
// Invariants:
// - A restore succeeds only while the key is absent.
// - A key that had a lease gets it back. If the lease is gone, the key is restored only after the
//   user agrees to make it permanent, because nothing would release a restored lock.

import * as api from "../api.js";
import { fullLabel } from "../bytes.js";
import { dialog } from "../dialog.js";
import { badge, changeButton, choices, facts, h, load } from "../dom.js";
import { refreshAfter } from "../edit.js";
import * as format from "../format.js";
import { historyView } from "../history.js";
import { valueView } from "../value.js";
import { put } from "./change.js";
import * as source from "./source.js";
import { findDeletions, versionBefore } from "./versions.js";

/** @typedef {import("./change.js").StoredKey} StoredKey */

/**
 * Returns the view of a deleted key, or undefined if the server cannot find its last value.
 * @param {string} key
 * @param {(key: string) => void} onChange
 */
export async function deletedView(key, onChange) {
  const deletedAt = await lastDeletion(key);
  const last = deletedAt && (await versionBefore(key, deletedAt));
  if (!last || last === "compacted") return undefined;

  const range = source.rangeOfKey(key);
  const mayChange = source.permissions().then((granted) => granted.mayChange(range));
  const onRestore = (/** @type {StoredKey} */ version) => restore(version, onChange);
  const body = h("div.fill");
  /** @type {Record<string, () => Promise<unknown>>} */
  const views = {
    Value: async () => valueView(last.value),
    History: () => historyView({ ...last, deletedAt }, mayChange, onRestore),
  };
  const showTab = (/** @type {string} */ name) => load(body, views[name]);
  const tabs = choices("View", Object.keys(views), showTab);
  const offer = () => tabs.after(changeButton("Restore", () => onRestore(last)));
  mayChange.then((isAllowed) => isAllowed && offer());

  const about = facts({
    Size: format.size(last.value.length),
    Modified: `revision ${last.mod_revision}`,
    Deleted: `revision ${deletedAt}`,
    Lease: last.lease ? h("span.mono", format.id(last.lease)) : "none",
  });
  const actions = h("div.actions", badge("Deleted", "bad"), tabs);
  const title = h("div.spread", h("h2.mono", fullLabel(key)), actions);
  return [h("div.heading", title, about), body];
}

/**
 * @param {string} key
 * @returns {Promise<string | undefined>}
 */
async function lastDeletion(key) {
  const request = { prefix: btoa(key), limit: 1, deleted: true };
  const response = await source.inspect("search", request).catch((error) => {
    // The user may be permitted to read this key, but not every key that starts with it.
    if (!source.isDenied(error)) throw error;
  });
  if (!response) return (await findDeletions(key)).at(-1);

  const [match] = response.matches ?? [];
  return match && atob(match.key) === key ? match.mod_revision : undefined;
}

/**
 * @param {StoredKey} version
 * @param {(key: string) => void} onChange
 */
async function restore({ key, value, lease, mod_revision }, onChange) {
  // If the lookup fails, the put keeps the lease and the server checks it.
  const time = lease && (await api.call("lease/timetolive", { ID: lease }).catch(() => ({})));
  const isExpired = Number(time?.TTL) < 0;
  const name = `lease ${format.id(lease)}`;
  const consent = h("input", { type: "checkbox", required: "" });
  const aboutLease = isExpired
    ? [
        h("p.notice", `The key had ${name}, which has expired or was revoked.`),
        h("label.check", consent, "Restore it as a permanent key"),
      ]
    : h("p", `The key is attached to ${name} again, and is deleted when that lease expires.`);
  const absent = { key, mod_revision: "0", lease: isExpired ? undefined : lease };
  dialog({
    title: `Restore the value of revision ${mod_revision}?`,
    body: [h("p.mono", fullLabel(key)), lease && aboutLease],
    verb: "Restore",
    action: () => refreshAfter(put(absent, value), key, onChange),
  });
}
