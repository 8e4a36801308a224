// The summary of a prefix, with its export and deletion.
//
// Invariants:
// - An export is complete and read at one revision, or no file is saved.
// - A delete fails if a key with the prefix was created or modified after the keys were counted.

import * as api from "../api.js";
import { label, toText } from "../bytes.js";
import { button, changeButton, dialog, empty, facts, field, fill, h, load, words } from "../dom.js";
import * as format from "../format.js";
import { saveFile } from "../value.js";
import * as source from "./source.js";

/** The browser builds the file in memory. */
const EXPORT_KEYS_MAX = 100_000;
const EXPORT_BYTES_MAX = 64_000_000;
/** Pages of an export start small, and grow while they stay below `PAGE_BYTES`. */
const PAGE_KEYS_MIN = 16;
const PAGE_KEYS_MAX = 4096;
const PAGE_BYTES = 1 << 20;
/** The guard of a delete makes every member read all the keys while it applies the transaction. */
const DELETE_KEYS_MAX = 100_000;
/** The confirmation of a delete names this many keys. */
const NAMED_KEYS_MAX = 5;
/** A prefix that is harder to type is confirmed with its number of keys. */
const TYPEABLE = /^[!-~]{1,60}$/;

/**
 * @param {import("./source.js").Entry} folder
 * @param {() => void} onChange
 * @param {AbortSignal} signal Aborts an export.
 */
export function prefixView({ path, keys, bytes, isEstimate }, onChange, signal) {
  const body = h("div.fill.summary", empty("Select a key to see its value and history."));
  const actions = h("div.actions");
  const about = h("div");
  const size = `${isEstimate ? "about " : ""}${format.size(bytes)}`;
  fill(
    about,
    facts({ "Live keys": format.count(keys), ...(bytes !== undefined && { Values: size }) }),
  );

  const download = () =>
    body.ariaBusy ||
    load(body, () => exportPrefix(path, (text) => fill(body, empty(text)), signal));
  const onDeleted = (/** @type {unknown} */ report) => {
    fill(actions);
    fill(about);
    fill(body, report);
    onChange();
  };
  const remove = () => body.ariaBusy || load(body, () => confirmDelete(path, onDeleted));
  source.permissions().then((granted) => {
    const range = source.rangeOfPrefix(path);
    fill(
      actions,
      granted.mayRead(range) && button("Export", download),
      path &&
        granted.mayChange(range) &&
        h("span.delete-prefix", changeButton("Delete prefix", remove)),
    );
    if (granted.isRestricted && !path) fill(body, grantsView(granted));
  });
  const title = path ? h("h2.mono", label(path)) : h("h2", "All keys");
  return [h("div.heading", h("div.spread", title, actions), about), body];
}

/** @param {source.Permissions} granted */
function grantsView({ read, write }) {
  const list = (/** @type {source.Range[]} */ ranges) =>
    ranges.length ? ranges.map((range) => h("div.mono", source.describeRange(range))) : "no keys";
  return facts({ "You may read": list(read), "You may write": list(write) });
}

/**
 * Saves the keys with a prefix in the format of `etcdctl export`.
 * @param {string} prefix
 * @param {(text: string) => void} onProgress
 * @param {AbortSignal} signal
 */
async function exportPrefix(prefix, onProgress, signal) {
  const range = source.rangeOfPrefix(prefix);
  /** @type {Blob[]} */
  const parts = [];
  let [revision, keys, bytes] = ["0", 0, 0];
  for (let limit = PAGE_KEYS_MIN, more = true; more;) {
    const page = await source.readPage(range, limit, { revision });
    signal.throwIfAborted();
    const part = new Blob(page.pairs.map(exportLine));
    const total = keys + page.count;
    bytes += part.size;
    if (total > EXPORT_KEYS_MAX || bytes > EXPORT_BYTES_MAX) {
      const bound = `${format.count(EXPORT_KEYS_MAX)} keys and ${format.size(EXPORT_BYTES_MAX)}`;
      const command = `export --prefix=${shellWord(prefix)} > keys.jsonl`;
      return useCommand(`The console exports up to ${bound}. Use:`, command, prefix);
    }
    parts.push(part);
    keys += page.pairs.length;
    ({ revision, more } = page);
    range.from = `${page.pairs.at(-1)?.key}\0`;
    limit = Math.min(PAGE_KEYS_MAX, page.pairs.length * (part.size < PAGE_BYTES ? 4 : 1));
    onProgress(`Exporting: ${format.count(keys)} of ${format.plural(total, "key")}`);
  }
  const first = `{"format":"quoin-export","version":1,"revision":${revision}}\n`;
  const name = `${prefix.match(/\w+/g)?.join("-").slice(0, 100) ?? "keys"}-${revision}.jsonl`;
  saveFile([first, ...parts, `{"end":true,"keys":${keys}}\n`], name);
  const report = `Exported ${format.plural(keys, "key")} at revision ${revision} to ${name}.`;
  return h("p", { role: "status" }, report);
}

/** @param {{ key: string, value?: string, lease?: string }} pair */
function exportLine({ key, value = "", lease }) {
  const encode = (/** @type {string} */ name, /** @type {string} */ bytes) => {
    const text = toText(bytes);
    return text === null ? { [`${name}_base64`]: btoa(bytes) } : { [name]: text };
  };
  const fields = { ...encode("key", key), ...encode("value", atob(value)) };
  const id = lease && BigInt.asUintN(64, BigInt(lease)).toString(16);
  return `${JSON.stringify({ ...fields, lease: id })}\n`;
}

/**
 * Counts the keys and opens the confirmation. Returns the pane's content in the meantime.
 * @param {string} prefix
 * @param {(report: unknown) => void} onDeleted
 */
async function confirmDelete(prefix, onDeleted) {
  const range = source.encodeRange(source.rangeOfPrefix(prefix));
  // The count is linearizable, so a lagging member cannot understate it.
  const request = { ...range, keys_only: true, limit: NAMED_KEYS_MAX };
  const { count = "0", kvs = [], header } = await api.call("kv/range", request);
  if (count === "0") return empty("No key has this prefix.");
  if (Number(count) > DELETE_KEYS_MAX) {
    const reason = `The console deletes up to ${format.count(DELETE_KEYS_MAX)} keys at once. Use:`;
    return useCommand(reason, `del --prefix ${operand(prefix)}`, prefix);
  }
  const expected = TYPEABLE.test(prefix) ? prefix : count;
  const typed = h("input.mono", { required: "", spellcheck: false, autocapitalize: "off" });
  const mod_revision = String(BigInt(header.revision) + 1n);
  const action = async () => {
    if (typed.value !== expected) throw new Error(`Type ${expected} to confirm.`);
    const compare = [{ ...range, target: "MOD", result: "LESS", mod_revision }];
    const txn = await api.call("kv/txn", { compare, success: [{ request_delete_range: range }] });
    if (!txn.succeeded) {
      throw new Error("Keys have changed since they were counted. Nothing was deleted.");
    }
    const deleted = Number(txn.responses[0].response_delete_range.deleted ?? 0);
    if (!deleted) return onDeleted(empty("The keys had already been deleted."));
    const report = `Deleted ${format.plural(deleted, "key")}. To undo before a compaction, use:`;
    const before = BigInt(txn.header.revision) - 1n;
    onDeleted(useCommand(report, `undo --prefix --rev=${before} ${operand(prefix)}`, prefix));
  };
  const names = kvs.map((/** @type {{ key: string }} */ { key }) => h("li.mono", label(atob(key))));
  const others = Number(count) - names.length;
  dialog({
    title: `Delete ${format.plural(Number(count), "live key")}?`,
    body: [
      h("p", "Every live key that starts with ", h("code", label(prefix)), " is deleted:"),
      h("ul.names", names, others > 0 && h("li", `and ${format.count(others)} more`)),
      field(`Type ${expected} to confirm`, typed),
    ],
    verb: "Delete",
    action,
  });
  return empty("Select a key to see its value and history.");
}

/**
 * @param {string} text
 * @param {string} command
 * @param {string} prefix
 */
function useCommand(text, command, prefix) {
  if (prefix.includes("\0")) {
    return h("p.notice", `${text} a client library. A command line cannot contain this prefix.`);
  }
  return [h("p", { role: "status" }, text), h("code.command", words(api.command(command)))];
}

/** @param {string} bytes */
function operand(bytes) {
  return `${bytes.startsWith("-") ? "-- " : ""}${shellWord(bytes)}`;
}

/** @param {string} bytes */
function shellWord(bytes) {
  if (/^[\w./:@+-]+$/.test(bytes)) return bytes;
  if (/^[ -~]*$/.test(bytes)) return `'${bytes.replaceAll("'", "'\\''")}'`;
  const escape = (/** @type {string} */ byte) =>
    `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return `$'${bytes.replace(/[^\w./-]/g, escape)}'`;
}
