// The deletion of a prefix.
//
// Invariant: a key that was created after the keys were counted is deleted only with the user's
// consent. A new value of a counted key, such as a heartbeat, does not prevent the deletion.

import * as api from "../api.js";
import { fullLabel, prefixRange } from "../bytes.js";
import { dialog } from "../dialog.js";
import { empty, field, h } from "../dom.js";
import * as format from "../format.js";
import { operand } from "../shell.js";
import { useCommand } from "./command.js";
import * as undo from "./undo.js";

/** The guard of a delete makes every member read all the keys while it applies the transaction. */
const DELETE_KEYS_MAX = 100_000;
/** The confirmation of a delete names this many keys. */
const NAMED_KEYS_MAX = 5;
/** A prefix that is harder to type is confirmed with its number of keys. */
const TYPEABLE = /^[!-~]{1,60}$/;

/**
 * Counts the keys and opens the confirmation. Returns the pane's content in the meantime.
 * @param {string} prefix
 * @param {(hadKeys: boolean) => void} onDeleted
 */
export async function confirmDelete(prefix, onDeleted) {
  // The count is linearizable, so a lagging member cannot understate it.
  const request = { ...prefixRange(prefix), keys_only: true, limit: NAMED_KEYS_MAX };
  const { count = "0", kvs = [], header } = await api.call("kv/range", request);
  if (count === "0") return empty("No key has this prefix.");
  if (Number(count) > DELETE_KEYS_MAX) {
    const reason = `The console deletes up to ${format.count(DELETE_KEYS_MAX)} keys at once. Use:`;
    return useCommand(reason, `del --prefix ${operand(prefix)}`, prefix);
  }

  const expected = TYPEABLE.test(prefix) ? prefix : count;
  const typed = h("input.mono", { required: "", spellcheck: false, autocapitalize: "off" });
  const consent = h("input", { type: "checkbox" });
  const offer = h("label.check", { hidden: "" }, consent, "Also delete the new keys");
  const deletion = new PrefixDeletion(prefix, header.revision);
  const action = async () => {
    if (typed.value !== expected) throw new Error(`Type ${expected} to confirm.`);

    const keys = await deletion.attempt(consent.checked);
    if (keys !== undefined) return onDeleted(keys > 0);
    offer.hidden = false;
    throw new Error("Keys have been created since they were counted. Nothing was deleted.");
  };

  const name = (/** @type {{ key: string }} */ { key }) => h("li.mono", fullLabel(atob(key)));
  const others = Number(count) - kvs.length;
  dialog({
    title: `Delete ${format.plural(Number(count), "live key")}?`,
    body: [
      h("p", "Every live key that starts with ", h("code", fullLabel(prefix)), " is deleted:"),
      h("ul.names", kvs.map(name), others > 0 && h("li", `and ${format.count(others)} more`)),
      field(`Type ${expected} to confirm`, typed),
      offer,
    ],
    verb: "Delete",
    action,
  });
  return empty("Select a key to see its value and history.");
}

/** The attempts to delete the keys that were counted once. */
class PrefixDeletion {
  /** @type {undo.Deletion} */
  #deletion;
  /** Whether an attempt got no response, and so may have deleted the keys. */
  #isInDoubt = false;

  /**
   * @param {string} prefix
   * @param {string} countedAt
   */
  constructor(prefix, countedAt) {
    this.#deletion = { prefix, countedAt };
  }

  /**
   * Returns the number of deleted keys, or undefined if new keys have prevented the deletion.
   * @param {boolean} includesNewKeys
   */
  async attempt(includesNewKeys) {
    const earlier = this.#isInDoubt ? await undo.findOutcome(this.#deletion) : undefined;
    const outcome = earlier ?? (await this.#send(includesNewKeys));

    if (outcome?.keys) undo.record({ ...this.#deletion, outcome });
    else if (!this.#isInDoubt) undo.forget(this.#deletion);
    return outcome?.keys;
  }

  /** @param {boolean} includesNewKeys */
  async #send(includesNewKeys) {
    const range = prefixRange(this.#deletion.prefix);
    const create_revision = String(BigInt(this.#deletion.countedAt) + 1n);
    const guard = { ...range, target: "CREATE", result: "LESS", create_revision };
    const request = {
      compare: includesNewKeys ? [] : [guard],
      success: [{ request_delete_range: range }],
    };

    undo.record(this.#deletion);
    const txn = await api.call("kv/txn", request).catch((error) => {
      this.#isInDoubt = true;
      throw error;
    });
    if (!txn.succeeded) return undefined;

    const keys = Number(txn.responses[0].response_delete_range.deleted ?? 0);
    return { revision: txn.header.revision, keys };
  }
}
