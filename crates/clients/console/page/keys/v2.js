// A read-only browser of the v2 keys, which are separate from the v3 keys.
//
// The v2 API cannot page a directory or omit its values, so opening one reads all of its children.

import * as api from "../api.js";
import { fromText, fullLabel, toText } from "../bytes.js";
import { button, empty, facts, failure, fill, h, load } from "../dom.js";
import * as format from "../format.js";
import { onRecovery } from "../monitor.js";
import { Tree } from "../tree.js";
import { valueView } from "../value.js";

/**
 * @typedef {object} V2Node
 * @property {string} key
 * @property {string} [value]
 * @property {boolean} [dir]
 * @property {V2Node[]} [nodes]
 * @property {number} [ttl]
 * @property {number} createdIndex
 * @property {number} modifiedIndex
 */

/** Explanations by HTTP status. */
const PROBLEMS = new Map([
  [401, "You may not read these v2 keys. v2 has its own users and roles."],
  [404, "This server does not serve the v2 API."],
]);

/**
 * @param {HTMLElement} root
 * @param {{ signal: AbortSignal }} visit
 */
export function v2Keys(root, { signal }) {
  const tree = new Tree("v2 keys", listDirectory);
  const hint = "v2 keys are separate from v3 keys. Names that start with _ are not listed.";
  const detail = h("section.card.pane.detail", empty(hint));
  const status = h("span", { role: "status" }, "Loading…");
  /** @type {string | undefined} */
  let selected;

  const showKey = (/** @type {string} */ key) => load(detail, () => keyView(key));
  tree.onSelect = (/** @type {import("./source.js").Entry} */ { path, isFolder }) => {
    if (isFolder) return;
    selected = path;
    showKey(path).then(() => detail.scrollIntoView({ block: "nearest" }));
  };
  const reload = async () => {
    if (selected) showKey(selected);
    await tree.refresh(() => true);
    const { entries, error } = tree.root;
    const summary = entries.length ? "Read-only" : "There are no v2 keys.";
    fill(status, error ? failure(error) : summary);
  };
  const footer = h("div.footer.spread", status, button("Reload", reload));
  fill(root, h("div.split.keys", h("div.card.pane.browser", tree.element, footer), detail));
  reload();
  onRecovery(reload, signal);
}

/**
 * @param {string} directory
 * @returns {Promise<import("./source.js").Page>}
 */
async function listDirectory(directory) {
  const { nodes = [] } = await readNode(directory);
  const entries = nodes.map(({ key, dir = false }) => ({
    path: fromText(dir ? `${key}/` : key),
    isFolder: dir,
  }));
  return { entries: entries.sort((a, b) => (a.path < b.path ? -1 : 1)), next: "" };
}

/** @param {string} key */
async function keyView(key) {
  const { value = "", ttl, createdIndex, modifiedIndex } = await readNode(key);
  const bytes = fromText(value);
  const about = facts({
    Size: format.size(bytes.length),
    Created: `index ${createdIndex}`,
    Modified: `index ${modifiedIndex}`,
    TTL: ttl === undefined ? "none" : format.duration(ttl),
  });
  return [h("div.heading", h("h2.mono", fullLabel(key)), about), h("div.fill", valueView(bytes))];
}

/**
 * @param {string} path
 * @returns {Promise<V2Node>}
 */
async function readNode(path) {
  const segments = (toText(path) || "/").split("/").map(encodeURIComponent);
  try {
    return JSON.parse(await api.text(await api.send(`../v2/keys${segments.join("/")}`))).node;
  } catch (cause) {
    const { status = 0, message } = /** @type {Error & { status?: number }} */ (cause);
    const problem = /Key not found/.test(message) ? "This key does not exist." : undefined;
    throw new Error(problem ?? PROBLEMS.get(status) ?? message, { cause });
  }
}
