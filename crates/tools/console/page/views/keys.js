// The keys: a tree with a search, and the value and history of the selected one.
//
// The names are loaded once, page by page and without values. Searching asks the server nothing.

import * as api from "../api.js";
import { fromText, label, prefixRange } from "../bytes.js";
import { button, choices, empty, facts, failure, fill, form, h, keyAddress, load } from "../dom.js";
import { createKey, deleteKey, editKey, isEditable } from "../edit.js";
import * as format from "../format.js";
import { historyView } from "../history.js";
import { Tree } from "../tree.js";
import { valueView } from "../value.js";

const PAGE_KEYS = 2000;
// Loading stops at either bound. A prefix reaches the other keys.
const KEYS_MAX = 200_000;
const KEY_BYTES_MAX = 32 << 20;

export function show(root, { signal, params }) {
  let keys = [];
  let remark = "";
  let selected = params.get("key");
  let loading = new AbortController();

  const tree = new Tree(select);
  const detail = h("section.card.pane", empty("Select a key to see its value and history."));
  const status = h("div.footer", { role: "status" });
  const input = (name, more) =>
    h("input", { "aria-label": name, placeholder: name, spellcheck: false, ...more });
  const search = input("Search keys", { type: "search", maxlength: 1000, oninput: filter });
  const prefix = input("Prefix to load");
  const controls = [
    h("div.toolbar", search, api.settings.writable && button("New key", () => createKey(changed))),
    form(reload, h("div.toolbar", prefix, h("button", "Reload"))),
  ];
  fill(root, h("div.split", h("div.card.pane", controls, tree.element, status), detail));
  reload();

  function filter() {
    const found = tree.show(keys, fromText(search.value));
    const all = format.plural(keys.length, "key");
    fill(status, search.value && `${format.count(found)} of `, all, remark);
  }

  function select(key) {
    selected = key;
    if (!signal.aborted) history.replaceState(null, "", keyAddress(key) ?? "#/keys");
    load(detail, () => keyView(key, changed));
  }

  function changed(key) {
    selected = key;
    // The button that opened the dialog is replaced, and cannot take the focus back.
    reload().then(() => document.activeElement === document.body && tree.element.focus());
  }

  async function reload() {
    loading.abort();
    loading = new AbortController();
    const stop = AbortSignal.any([signal, loading.signal]);
    if (selected) select(selected);
    fill(status, "Loading…");
    try {
      ({ keys, remark } = await list(fromText(prefix.value), stop));
      filter();
      if (selected) tree.reveal(selected);
    } catch (error) {
      if (!stop.aborted) fill(status, failure(error));
    }
  }
}

async function keyView(key, onChange) {
  const title = h("h2.mono", label(key));
  const found = await api.get(key);
  if (!found) return [h("div.heading", title), empty("This key does not exist.")];
  const body = h("div.fill");
  const views = {
    Value: async () => valueView(found.value),
    History: () => historyView(found, onChange),
  };
  const tabs = choices("View", Object.keys(views), (name) => load(body, views[name]));
  const changes = api.settings.writable && [
    isEditable(found) && button("Edit", () => editKey(found, onChange)),
    button("Delete", () => deleteKey(found, onChange)),
  ];
  const about = facts({
    Size: format.size(found.value.length),
    Version: found.version,
    Created: `revision ${found.create_revision}`,
    Modified: `revision ${found.mod_revision}`,
    Lease: found.lease ? leaseLink(format.id(found.lease)) : "none",
  });
  return [h("div.heading", h("div.spread", title, h("div.actions", changes, tabs)), about), body];
}

function leaseLink(id) {
  return h("a.mono", { href: `#/leases?id=${id}` }, id);
}

/** Lists a prefix. A user who may not read everything gets what its roles allow instead. */
async function list(prefix, signal) {
  try {
    return await listRanges([prefixRange(prefix)], signal);
  } catch (error) {
    if (error.code !== api.Code.PERMISSION_DENIED) throw error;
    if (prefix || !api.userName()) throw new Error(`${error.message}. Try another prefix.`);
  }
  const { roles = [] } = await api.call("auth/user/get", { name: api.userName() });
  const granted = await api.callEach(
    "auth/role/get",
    roles.map((role) => ({ role })),
    signal,
  );
  const readable = granted.flatMap(({ perm = [] }) => perm).filter((it) => it.permType !== "WRITE");
  const { keys, remark } = await listRanges(readable, signal);
  // The ranges of roles may overlap.
  return { keys: [...new Set(keys)].sort(), remark: remark || " that you may read" };
}

async function listRanges(ranges, signal) {
  const keys = [];
  let bytes = 0;
  for (const range of ranges) {
    for await (const page of pages(range)) {
      signal.throwIfAborted();
      for (const key of page) {
        bytes += key.length;
        if (keys.length === KEYS_MAX || bytes > KEY_BYTES_MAX) {
          return { keys, remark: ". There are more: enter a prefix to load them." };
        }
        keys.push(key);
      }
    }
  }
  return { keys, remark: "" };
}

async function* pages({ key = btoa("\0"), range_end }) {
  for (let limit = PAGE_KEYS; ;) {
    try {
      const { kvs = [], more } = await api.range({ key, range_end, limit, keys_only: true });
      const page = kvs.map((pair) => atob(pair.key));
      yield page;
      if (!more) return;
      key = btoa(`${page.at(-1)}\0`);
    } catch (error) {
      // Keys can be as large as values.
      if (error.code !== api.Code.RESOURCE_EXHAUSTED || limit === 1) throw error;
      limit = Math.ceil(limit / 10);
    }
  }
}
