// The summary of a prefix, with its export.
//
// Invariant: an export is complete and read at one revision, or no file is saved.

import { fullLabel, toText } from "../bytes.js";
import { button, changeButton, empty, facts, fill, h, load } from "../dom.js";
import * as format from "../format.js";
import { shellWord } from "../shell.js";
import { saveFile } from "../value.js";
import { useCommand } from "./command.js";
import { confirmDelete } from "./remove.js";
import * as source from "./source.js";
import { undoView } from "./undo.js";

/** The browser builds the file in memory. */
const EXPORT_KEYS_MAX = 100_000;
const EXPORT_BYTES_MAX = 64_000_000;
/** Pages of an export start small, and grow while they stay below `PAGE_BYTES`. */
const PAGE_KEYS_MIN = 16;
const PAGE_KEYS_MAX = 4096;
const PAGE_BYTES = 1 << 20;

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
  const undo = h("div.undo", { tabindex: 0, role: "group", "aria-label": "Deletions" });
  const showUndo = () => load(undo, () => undoView(path));
  const onDeleted = (/** @type {boolean} */ hadKeys) => {
    fill(actions);
    fill(about);
    fill(body, !hadKeys && empty("The keys had already been deleted."));
    showUndo();
    onChange();
  };
  const remove = () => body.ariaBusy || load(body, () => confirmDelete(path, onDeleted));

  showUndo();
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
  const title = path ? h("h2.mono", fullLabel(path)) : h("h2", "All keys");
  return [h("div.heading", h("div.spread", title, actions), about), undo, body];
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
