// The prefixes that were deleted in this tab, with the commands that undo the deletions.
//
// Invariants:
// - A deletion is recorded before it is sent, so a lost response cannot lose its command.
// - The command leaves alone every key that was written or deleted after the deletion.

import * as api from "../api.js";
import { label, prefixRange } from "../bytes.js";
import * as format from "../format.js";
import { operand } from "../shell.js";
import { recall, remember } from "../tab.js";
import { useCommand } from "./command.js";

/**
 * @typedef {{ revision: string, keys: number }} Outcome
 * @typedef {{ prefix: string, countedAt: string, outcome?: Outcome }} Deletion
 */

const DELETIONS_MAX = 5;
/** How many keys may have disappeared one by one between the count and the deletion. */
const EARLIER_DELETES_MAX = 8;

/**
 * Adds a deletion, or updates its outcome.
 * @param {Deletion} deletion
 */
export function record(deletion) {
  remember("deletions", [deletion, ...othersThan(deletion)].slice(0, DELETIONS_MAX));
}

/** @param {Deletion} deletion */
export function forget(deletion) {
  remember("deletions", othersThan(deletion));
}

/**
 * Returns the commands for the deletions at or below a folder, newest first.
 * @param {string} folder
 */
export async function undoView(folder) {
  const views = [];
  for (const deletion of recorded().filter(({ prefix }) => prefix.startsWith(folder))) {
    // The next view of the folder tries again.
    const outcome = deletion.outcome ?? (await findOutcome(deletion).catch(() => undefined));
    if (!outcome) continue;
    if (!deletion.outcome) record({ ...deletion, outcome });
    views.push(commandView(deletion.prefix, outcome));
  }
  return views;
}

/**
 * Finds the revision at which the prefix became empty after it was counted, if it has.
 * @param {Deletion} deletion
 * @returns {Promise<Outcome | undefined>}
 */
export async function findOutcome({ prefix, countedAt }) {
  const read = (/** @type {bigint} */ at) =>
    api.call("kv/range", { ...prefixRange(prefix), keys_only: true, limit: 1, revision: `${at}` });
  const newest = BigInt((await read(0n)).header.revision);
  let revision = BigInt(countedAt);
  let [pair] = (await read(revision)).kvs ?? [];

  for (let deletes = 0; pair && deletes < EARLIER_DELETES_MAX; deletes++) {
    const deletedAt = await findEnd(pair, revision, newest);
    if (!deletedAt) return undefined;

    revision = deletedAt;
    [pair] = (await read(revision)).kvs ?? [];
    if (!pair) return { revision: `${revision}`, keys: Number((await read(revision - 1n)).count) };
  }
  return undefined;
}

/**
 * Bisects for the revision that deleted a key. Returns undefined if the key still exists.
 * @param {{ key: string, create_revision: string }} pair
 * @param {bigint} live A revision at which the key existed.
 * @param {bigint} newest
 */
async function findEnd(pair, live, newest) {
  const exists = async (/** @type {bigint} */ revision) => {
    const found = await api.get(atob(pair.key), { revision: `${revision}`, keys_only: true });
    return found?.create_revision === pair.create_revision;
  };
  if (await exists(newest)) return undefined;

  let gone = newest;
  while (gone - live > 1n) {
    const middle = (live + gone) / 2n;
    if (await exists(middle)) live = middle;
    else gone = middle;
  }
  return gone;
}

/**
 * @param {string} prefix
 * @param {Outcome} outcome
 */
function commandView(prefix, { revision, keys }) {
  const what = `${format.plural(keys, "key")} with the prefix ${label(prefix)}`;
  const revisions = `--rev=${BigInt(revision) - 1n} --unchanged-since=${revision}`;
  const command = `undo --prefix ${revisions} ${operand(prefix)}`;
  return useCommand(`Deleted ${what}. To undo before a compaction, use:`, command, prefix);
}

/** @returns {Deletion[]} */
function recorded() {
  return recall("deletions") ?? [];
}

/** @param {Deletion} deletion */
function othersThan({ prefix, countedAt }) {
  return recorded().filter((other) => other.prefix !== prefix || other.countedAt !== countedAt);
}
