// The keys: a tree with a search, and the details of the selected key or prefix.
//
// The tree, the inputs and the selection outlive the view. A later visit reloads only the top level
// and the open folders whose totals have changed.

import { address } from "../address.js";
import * as api from "../api.js";
import { fromText, fullLabel, label } from "../bytes.js";
import {
  button,
  changeButton,
  choices,
  empty,
  facts,
  failure,
  fill,
  form,
  h,
  keyAddress,
  load,
} from "../dom.js";
import { createKey, deleteKey, editKey, isEditable, restoreKey } from "../edit.js";
import * as format from "../format.js";
import { historyView } from "../history.js";
import { identity } from "../identity.js";
import { deletedView } from "../keys/deleted.js";
import { prefixView } from "../keys/prefix.js";
import { search } from "../keys/search.js";
import * as source from "../keys/source.js";
import { onRecovery } from "../monitor.js";
import { Tree } from "../tree.js";
import { valueView } from "../value.js";

const TYPING_PAUSE_MS = 200;
/** Beyond this many matches, the next page replaces the earlier ones. */
const MATCHES_MAX = 20_000;

let page;

export function show(root, { signal, params }) {
  page ??= new KeysPage();
  page.show(root, signal, params.get("key"));
}

class KeysPage {
  #tree = new Tree("Keys", source.listFolder);
  #matches = new Tree("Keys");
  #text = input("Search keys", { type: "search", maxlength: 1000 });
  #prefix = input("Prefix");
  #list = h("div.fill");
  #create = h("span.create");
  #status = h("span", { role: "status" });
  #progress = h("span.progress");
  #detail = h("section.card.pane.detail");
  #element;
  #isDeleted = false;
  /** The selected key, or undefined while the details show a prefix. */
  #key;
  #visit;
  /** Aborts the search, or the status update of the tree. */
  #listing = new AbortController();
  /** Returns no promise, so that a dialog closes without waiting for the tree. */
  #onChange = (key) => void this.#changed(key);

  constructor() {
    this.#tree.onSelect = this.#matches.onSelect = (entry) => {
      if (entry.isFolder) return this.#showFolder(entry);
      // On a phone, the details are below the tree.
      this.#showKey(entry.path).then(() => this.#detail.scrollIntoView({ block: "nearest" }));
    };
    let typing;
    this.#text.oninput = () => {
      this.#listing.abort();
      clearTimeout(typing);
      typing = setTimeout(() => this.#update(), TYPING_PAUSE_MS);
    };
    this.#text.onkeydown = ({ key }) => {
      // On etcd, this is the only way to find a deleted key.
      if (key !== "Enter" || !this.#isDeleted || !this.#text.value) return;
      this.#showKey(fromText(this.#text.value));
    };
    const kinds = choices("Kind of keys", ["Live", "Deleted"], (kind) => {
      this.#isDeleted = kind === "Deleted";
      if (this.#visit) this.#update();
    });
    const summary = button("Summary", () => this.#summarize());
    const controls = [
      h("div.toolbar", this.#text, kinds),
      form(
        () => this.#reload(),
        h("div.toolbar", this.#prefix, h("button", "Reload"), this.#create),
      ),
    ];
    const footer = h("div.footer.spread", this.#status, this.#progress, summary);
    const browser = h("div.card.pane.browser", controls, this.#list, footer);
    this.#element = h("div.split.keys", browser, this.#detail);
  }

  async show(root, signal, linkedKey) {
    this.#visit = signal;
    fill(root, this.#element);
    this.#tree.resume();
    this.#offerCreate();
    onRecovery(() => this.#recover(), signal);
    if (linkedKey) {
      if (linkedKey !== this.#key) fill(this.#detail);
      this.#text.value = "";
      if (!linkedKey.startsWith(fromText(this.#prefix.value))) this.#prefix.value = "";
    }
    const key = linkedKey || this.#key;
    if (key) this.#showKey(key);
    else fill(this.#detail, empty("Select a key to see its value and history."));
    await this.#update();
    if (signal.aborted) return;
    if (linkedKey && this.#key === linkedKey) this.#tree.reveal(linkedKey);
  }

  async #offerCreate() {
    if (!api.settings.writable) return;
    const granted = await source.permissions();
    const writable = granted.write.flatMap((range) => granted.readableParts(range));
    const create = () => createKey(granted, this.#onChange);
    fill(this.#create, writable.length > 0 && changeButton("New key", create));
  }

  async #reload() {
    source.forgetPermissions();
    this.#offerCreate();
    if (this.#key && this.#tree.root.path === fromText(this.#prefix.value))
      this.#showKey(this.#key);
    else this.#clearSelection();
    await this.#update(() => true);
  }

  /** Loads again what may have failed. Details that are complete keep their tab and position. */
  async #recover() {
    this.#offerCreate();
    const hasFailed = this.#detail.ariaBusy || this.#detail.querySelector(".notice.bad");
    if (hasFailed && this.#key) this.#showKey(this.#key);
    else if (hasFailed) this.#clearSelection();
    await this.#update(() => true);
  }

  async #changed(key) {
    this.#showKey(key);
    await this.#update((folder) => key.startsWith(folder));
    if (this.#key === key && this.#tree.element.isConnected) await this.#tree.reveal(key);
    // The button that opened the dialog has been replaced, so it cannot take the focus back.
    if (document.activeElement === document.body) this.#list.firstChild.focus();
  }

  /** Shows the tree or the matches, as the inputs require. */
  async #update(isStale = () => false) {
    const signal = this.#restartListing();
    const [prefix, text] = [this.#prefix, this.#text].map(({ value }) => fromText(value));
    const isSearch = text !== "" || this.#isDeleted;
    // This hides "Delete prefix", which would also delete keys that are not among the matches.
    this.#element.classList.toggle("searching", isSearch);
    const shown = isSearch ? this.#matches : this.#tree;
    if (this.#list.firstChild !== shown.element) fill(this.#list, shown.element);
    if (prefix !== this.#tree.root.path) this.#tree.reset(prefix);
    shown.mark(this.#key);
    if (isSearch) {
      this.#matches.reset("");
      return this.#search({ prefix, text, isDeleted: this.#isDeleted }, "", []);
    }
    this.#tree.resume();
    fill(this.#status, "Loading…");
    await this.#tree.refresh(isStale);
    if (signal.aborted) return;
    const { keys, error } = this.#tree.root;
    if (error) return fill(this.#status, failure(error));
    fill(this.#status, format.plural(keys, "key"));
    const isVacant = !this.#detail.ariaBusy && this.#detail.firstChild?.matches(".empty");
    if (!this.#key && isVacant) this.#showSummary();
    source.permissions().then((granted) => {
      const isPartial = !granted.mayRead(source.rangeOfPrefix(prefix));
      if (isPartial && !signal.aborted) this.#status.append(" that you may read");
    });
  }

  #restartListing() {
    this.#listing.abort();
    this.#listing = new AbortController();
    fill(this.#progress);
    return AbortSignal.any([this.#visit, this.#listing.signal]);
  }

  /** Searches from `start`, and appends the matches to `kept`. */
  async #search(query, start, kept) {
    const signal = this.#restartListing();
    let [entries, next] = [kept, start];
    const finish = (remark, isComplete) => {
      this.#restartListing();
      const earlier = () => (entries.length < MATCHES_MAX ? entries : []);
      const more = { text: "Search further", action: () => this.#search(query, next, earlier()) };
      this.#matches.showList(entries, isComplete ? undefined : more);
      const noun = query.isDeleted ? "deleted key" : "key";
      fill(this.#status, `${format.plural(entries.length, noun)} found`, remark);
    };
    const position = h("span.mono");
    const stop = button("Stop", () => finish(", stopped", false));
    this.#matches.showList(entries, { text: "Searching…" });
    fill(this.#status, "Searching…");
    fill(this.#progress, position, stop);
    try {
      for await (const found of search(query, start, signal)) {
        [entries, next] = [kept.concat(found.entries), found.next];
        this.#matches.showList(entries, { text: "Searching…" });
        fill(position, label(next));
      }
      if (!signal.aborted) finish(next && " so far", !next);
    } catch (error) {
      if (signal.aborted) return;
      finish("", !next);
      fill(this.#status, failure(error));
    }
  }

  #showKey(key) {
    this.#setKey(key);
    return load(this.#detail, () => keyView(key, this.#onChange));
  }

  /** The folder's totals are as old as its parent's listing, so it is counted again. */
  #showFolder(folder) {
    const { path } = folder;
    this.#setKey(undefined);
    load(this.#detail, async () => {
      const keys = await source.countPrefix(path);
      if (keys === folder.keys) return this.#prefixView(folder);

      await this.#update((other) => path.startsWith(other) || other.startsWith(path));
      return this.#prefixView(this.#tree.folderEntry(path) ?? { path, keys });
    });
  }

  #prefixView(folder) {
    const deleted = () => this.#update((path) => folder.path.startsWith(path));
    return prefixView(folder, deleted, this.#visit);
  }

  /** Summarizes the prefix as typed. The tree may show another one, or have no count yet. */
  #summarize() {
    const path = fromText(this.#prefix.value);
    this.#setKey(undefined);
    load(this.#detail, async () => {
      const keys = await source.countPrefix(path);
      return this.#prefixView({ path, keys });
    });
    if (path !== this.#tree.root.path) {
      fill(this.#detail);
      this.#update();
    }
  }

  #showSummary() {
    const { path, keys } = this.#tree.root;
    this.#setKey(undefined);
    load(this.#detail, async () => this.#prefixView({ path, keys }));
  }

  #clearSelection() {
    this.#setKey(undefined);
    load(this.#detail, async () => empty("Select a key to see its value and history."));
  }

  #setKey(key) {
    this.#key = key;
    this.#tree.mark(key);
    if (!this.#visit.aborted) history.replaceState(null, "", (key && keyAddress(key)) || "#/keys");
  }
}

function input(name, more) {
  const literal = { spellcheck: false, autocapitalize: "off" };
  return h("input", { "aria-label": name, placeholder: name, ...literal, ...more });
}

async function keyView(key, onChange) {
  const title = h("h2.mono", fullLabel(key));
  const without = (reason) => [h("div.heading", title), empty(reason)];
  let found;
  try {
    found = await api.get(key);
  } catch (error) {
    if (!source.isDenied(error)) throw error;
    return without("Your roles do not allow reading this key.");
  }
  if (!found) return (await deletedView(key, onChange)) ?? without("This key does not exist.");

  // The permissions need a quorum, so the value does not wait for them.
  const range = source.rangeOfKey(key);
  const mayChange = source.permissions().then((granted) => granted.mayChange(range));
  const body = h("div.fill");
  const views = {
    Value: async () => valueView(found.value),
    History: () => historyView(found, mayChange, (it) => restoreKey(found, it, onChange)),
  };
  const tabs = choices("View", Object.keys(views), (name) => load(body, views[name]));
  mayChange.then((isAllowed) => {
    if (!isAllowed) return;
    if (isEditable(found)) tabs.before(changeButton("Edit", () => editKey(found, onChange)));
    tabs.after(changeButton("Delete", () => deleteKey(found, onChange)));
  });
  const clients = !identity.isRestricted && address("clients", "key", key);
  const about = facts({
    Size: format.size(found.value.length),
    Version: found.version,
    Created: `revision ${found.create_revision}`,
    Modified: `revision ${found.mod_revision}`,
    Lease: found.lease ? leaseLink(format.id(found.lease)) : "none",
    ...(clients && { Clients: h("a", { href: clients }, "Clients of this key") }),
  });
  return [h("div.heading", h("div.spread", title, h("div.actions", tabs)), about), body];
}

function leaseLink(id) {
  return h("a.mono", { href: `#/leases?id=${id}` }, id);
}
