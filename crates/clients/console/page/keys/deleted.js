// The last value of a deleted key, and its restoration.
//
// Invariants:
// - A restore succeeds only while the key is absent.
// - A key that had a lease gets it back. If the lease is gone, the key is restored only after the
//   user agrees to make it permanent, because nothing would release a restored lock.

import * as api from "../api.js";
import { label } from "../bytes.js";
import { badge, changeButton, dialog, facts, h } from "../dom.js";
import { put } from "../edit.js";
import * as format from "../format.js";
import { valueView } from "../value.js";
import * as source from "./source.js";

/** @typedef {{ key: string, value: string, lease?: string, mod_revision: string }} LastVersion */

/**
 * Returns the view of a deleted key, or undefined if the server cannot find its last value.
 * @param {string} key
 * @param {(key: string) => void} onChange
 */
export async function deletedView(key, onChange) {
  const request = { prefix: btoa(key), limit: 1, deleted: true };
  const response = await source.inspect("search", request).catch((error) => {
    // The user may be permitted to read this key, but not every key that starts with it.
    if (!source.isDenied(error)) throw error;
  });
  const [match] = response?.matches ?? [];
  if (!match || atob(match.key) !== key) return undefined;
  const last = await api.get(key, { revision: String(BigInt(match.mod_revision) - 1n) });
  if (!last) return undefined;

  const actions = h("div.actions", badge("Deleted", "bad"));
  source.permissions().then((granted) => {
    if (!granted.mayChange(source.rangeOfKey(key))) return;
    actions.append(changeButton("Restore", () => restore(last, onChange)));
  });
  const about = facts({
    Size: format.size(last.value.length),
    Modified: `revision ${last.mod_revision}`,
    Deleted: `revision ${match.mod_revision}`,
    Lease: last.lease ? h("span.mono", format.id(last.lease)) : "none",
  });
  const title = h("div.spread", h("h2.mono", label(key)), actions);
  return [h("div.heading", title, about), h("div.fill", valueView(last.value))];
}

/**
 * @param {LastVersion} last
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
    body: [h("p.mono", label(key)), lease && aboutLease],
    verb: "Restore",
    action: () => put(absent, value).then(onChange),
  });
}
