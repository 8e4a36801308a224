// Writes or deletes one key.
//
// Invariants:
// - A change is a transaction on the revision that the user has seen, so it never overwrites
//   another client's write unnoticed.
// - A change succeeds if the key is already in the wanted state, so it can be repeated after a lost
//   response.

import * as api from "../api.js";
import { isDenied } from "./source.js";

/**
 * A key as the user has seen it. An absent key has the `mod_revision` "0".
 * @typedef {{ key: string, mod_revision: string, lease?: string }} SeenKey
 * @typedef {SeenKey & { value: string }} StoredKey
 */

/** The key is no longer as the user has seen it. */
export class Conflict extends Error {
  /**
   * @param {SeenKey} seen
   * @param {StoredKey | undefined} current Undefined if the key does not exist.
   */
  constructor(seen, current) {
    const change = current ? "has changed" : "has been deleted";
    const text = `The key ${change} since you opened it, so this change was not made.`;
    super(seen.mod_revision === "0" ? "This key already exists." : text);
    this.current = current;
  }
}

/**
 * Writes a value with the lease of `seen`.
 * @param {SeenKey} seen
 * @param {string} value
 */
export function put(seen, value) {
  const request = { key: btoa(seen.key), value: btoa(value), lease: seen.lease };
  const isWanted = (/** @type {StoredKey | undefined} */ current) =>
    current?.value === value && current.lease === seen.lease;
  return change(seen, { request_put: request }, isWanted);
}

/** @param {SeenKey} seen */
export function remove(seen) {
  return change(seen, { request_delete_range: { key: btoa(seen.key) } }, (current) => !current);
}

/**
 * @param {SeenKey} seen
 * @param {object} operation
 * @param {(current: StoredKey | undefined) => boolean} isWanted
 */
async function change(seen, operation, isWanted) {
  const key = btoa(seen.key);
  const request = {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: seen.mod_revision }],
    success: [operation],
    failure: [{ request_range: { key } }],
  };
  const { succeeded, responses } = await api.call("kv/txn", request).catch((error) => {
    if (!isDenied(error)) throw error;
    const others = seen.lease && "request_put" in operation ? ", or another key on its lease" : "";
    throw new Error(`Your roles do not allow changing this key${others}.`);
  });
  if (succeeded) return;

  const [found] = responses[0].response_range.kvs ?? [];
  const current = found && { ...found, key: seen.key, value: atob(found.value ?? "") };
  if (!isWanted(current)) throw new Conflict(seen, current);
}
