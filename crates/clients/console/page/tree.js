// A tree of folders and keys that loads each folder when it is opened, one page at a time.
//
// Only the visible rows are elements. The tree is one tab stop, and the arrow keys move through it,
// as in the ARIA tree pattern.

import { label } from "./bytes.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { folderOf } from "./keys/source.js";

/** The height of a row, as in the style sheet. */
const ROW_PX = 28;
const SPARE_ROWS = 8;
/** Below this depth, slashes do not make folders. */
const DEPTH_MAX = 16;
/** Beyond this many entries of a folder, the next page replaces the earlier ones. */
const FOLDER_ENTRIES_MAX = 20_000;

/** The loaded entries of an open folder: those from `start` to before `next`. */
class Folder {
  entries = [];
  start = "";
  next = "";
  keys = undefined;
  error = undefined;
  retry = undefined;
  /** The last row of a flat list. */
  more = undefined;
  /** The latest request. The responses to earlier ones are dropped. */
  loading = undefined;

  constructor(path, level) {
    this.path = path;
    this.level = level;
  }
}

export class Tree {
  /** Called with the entry that the user selects. */
  onSelect;
  #list;
  #root = new Folder("", 1);
  /** The open folders below the root, by path. */
  #open = new Map();
  /** A row shows an `entry`, or a `text` with an optional `action`. */
  #rows = [];
  #active = 0;
  #selected;
  #scrollTop = 0;
  #canvas = h("div");

  /** `list(folder, start, isFlat)` resolves to a `Page` of keys/source.js. */
  constructor(name, list) {
    this.#list = list;
    const attributes = {
      role: "tree",
      tabindex: 0,
      "aria-label": name,
      onscroll: () => {
        this.#scrollTop = this.element.scrollTop;
        this.#draw();
      },
      onkeydown: (event) => this.#press(event),
      onclick: (event) => this.#click(event),
    };
    this.element = h("div.tree", attributes, this.#canvas);
    new ResizeObserver(() => this.#draw()).observe(this.element);
  }

  /** The top level: its `path`, `entries`, number of `keys` and `error`. */
  get root() {
    return this.#root;
  }

  /** Empties the tree and makes `prefix` its top level. */
  reset(prefix) {
    this.#root = new Folder(prefix, 1);
    this.#open.clear();
    this.#active = this.element.scrollTop = 0;
    this.#layOut();
  }

  /** Shows a flat list of entries. `more` is an optional last row, `{ text, action }`. */
  showList(entries, more) {
    Object.assign(this.#root, { entries, more });
    this.#layOut();
  }

  /** Restores the scroll position, which an element loses when it leaves the document. */
  resume() {
    this.element.scrollTop = this.#scrollTop;
  }

  /** Reloads the top level, and the open folders whose totals have changed or that `isStale`. */
  async refresh(isStale, folder = this.#root) {
    const totals = ({ keys, bytes }) => `${keys} ${bytes}`;
    const before = new Map(folder.entries.map((entry) => [entry.path, totals(entry)]));
    await this.#load(folder, folder.start, [], folder.entries.length);
    for (const entry of folder.entries) {
      const child = entry.isFolder && this.#open.get(entry.path);
      const hasChanged = child && before.get(entry.path) !== totals(entry);
      if (child && (hasChanged || isStale(entry.path))) await this.refresh(isStale, child);
    }
  }

  /** Returns the loaded entry of a folder, if it has one. */
  folderEntry(path) {
    return this.#rows.find(({ entry }) => entry?.isFolder && entry.path === path)?.entry;
  }

  /** Marks a key as selected without moving to it. */
  mark(key) {
    this.#selected = key;
    this.#draw();
  }

  /** Opens the folders above a key, selects it and scrolls to it. */
  async reveal(key) {
    this.mark(key);
    for (let folder = this.#root; key.startsWith(folder.path);) {
      const child = folder.level > DEPTH_MAX ? "" : folderOf(key, folder.path);
      const path = child || key;
      await folder.loading;
      // In a large folder, jump to the entry instead of loading every page before it.
      const isOutside = path < folder.start || (folder.next && path >= folder.next);
      if (isOutside) await this.#load(folder, path);
      if (this.#selected !== key) return;
      if (!child || !folder.entries.some((entry) => entry.path === child)) break;
      folder = this.#open.get(child) ?? this.#expand(child, folder.level + 1);
    }
    const at = this.#rows.findIndex(({ entry }) => entry?.path === key && !entry.isFolder);
    if (at >= 0) this.#moveTo(at);
  }

  #expand(path, level) {
    const folder = new Folder(path, level);
    this.#open.set(path, folder);
    this.#load(folder, "");
    return folder;
  }

  #collapse(path) {
    for (const open of this.#open.keys()) if (open.startsWith(path)) this.#open.delete(open);
    this.#layOut();
  }

  /** Loads pages from `start` and appends them to `kept`, until there are `wanted` entries. */
  #load(folder, start, kept = [], wanted = 0) {
    const read = async () => {
      const loaded = { entries: kept, next: start, start: kept.length ? folder.start : start };
      do {
        const page = await this.#list(folder.path, loaded.next, folder.level > DEPTH_MAX);
        loaded.entries = loaded.entries.concat(page.entries);
        loaded.next = page.next;
        if (page.keys !== undefined) loaded.keys = page.keys;
      } while (loaded.next && loaded.entries.length < wanted && folder.loading === loading);
      return loaded;
    };
    const loading = read()
      .catch((error) => ({ error, retry: () => this.#load(folder, start, kept, wanted) }))
      .then((result) => {
        if (folder.loading !== loading) return folder.loading;
        Object.assign(folder, { error: undefined, loading: undefined }, result);
        this.#layOut();
      });
    folder.loading = loading;
    this.#layOut();
    return loading;
  }

  #layOut() {
    const active = this.#rows[this.#active]?.entry;
    this.#rows = [];
    this.#addRows(this.#root);
    // Rows that load above the active one must not move the keyboard focus to another entry.
    const isActive = ({ entry }) =>
      entry?.path === active.path && entry.isFolder === active.isFolder;
    const at = active ? this.#rows.findIndex(isActive) : -1;
    this.#active = at >= 0 ? at : Math.max(0, Math.min(this.#active, this.#rows.length - 1));
    this.#canvas.style.height = `${this.#rows.length * ROW_PX}px`;
    this.#draw();
  }

  #addRows(folder) {
    const { entries, level, start, next } = folder;
    // ARIA uses -1 for a set whose size is unknown.
    const siblings = start || next || folder.more ? -1 : entries.length;
    const rewind = () => this.#load(folder, "");
    if (start) this.#rows.push({ level, text: "Show from the start", action: rewind });
    entries.forEach((entry, at) => {
      const name = entry.path.slice(folder.path.length) || entry.path;
      this.#rows.push({ entry, name, level, siblings, position: at + 1 });
      if (entry.isFolder && this.#open.has(entry.path)) this.#addRows(this.#open.get(entry.path));
    });
    const last = folder.more ?? this.#lastRow(folder);
    if (last) this.#rows.push({ level, ...last });
  }

  #lastRow(folder) {
    const { entries, next, error, loading } = folder;
    if (loading) return (next || !entries.length) && { text: "Loading…" };
    // The view reports an error of the top level in full.
    const text = folder === this.#root ? "Retry" : `Retry: ${error?.message}`;
    if (error) return { text, action: folder.retry, isError: true };
    const kept = entries.length < FOLDER_ENTRIES_MAX ? entries : [];
    return next && { text: "Load more", action: () => this.#load(folder, next, kept) };
  }

  #draw() {
    const { scrollTop, clientHeight } = this.element;
    const first = Math.floor(scrollTop / ROW_PX) - SPARE_ROWS;
    const length = Math.ceil(clientHeight / ROW_PX) + 2 * SPARE_ROWS;
    // The active row exists even when it is not visible, because screen readers refer to it.
    const wanted = new Set(Array.from({ length }, (_, at) => first + at)).add(this.#active);
    const shown = [...wanted].filter((at) => this.#rows[at]).sort((a, b) => a - b);
    patch(
      this.#canvas,
      shown.map((at) => this.#item(at)),
    );
    this.element.setAttribute("aria-activedescendant", shown.length ? `row-${this.#active}` : "");
  }

  #item(at) {
    const { entry, name, level, siblings, position, text, action, isError } = this.#rows[at];
    const attributes = {
      id: `row-${at}`,
      role: "treeitem",
      title: entry ? label(entry.path) : text,
      "data-row": at,
      "aria-level": level,
      "aria-posinset": position,
      "aria-setsize": siblings,
      "aria-expanded": entry?.isFolder ? this.#open.has(entry.path) : undefined,
      "aria-selected": entry && !entry.isFolder ? entry.path === this.#selected : undefined,
    };
    const tone = isError ? "bad" : action ? "accent" : "hint";
    const content = entry
      ? [h("span.mono", label(name)), entry.isFolder && totalsOf(entry)]
      : h(`span.note.${tone}`, text);
    const item = h(at === this.#active ? "div.active" : "div", attributes, content);
    item.style.top = `${at * ROW_PX}px`;
    item.style.setProperty("--level", level);
    return item;
  }

  #click(event) {
    const item = event.target.closest("[role=treeitem]");
    if (!item) return;
    this.#active = Number(item.dataset.row);
    this.#activate();
  }

  #press(event) {
    const at = this.#active;
    const row = this.#rows[at];
    if (!row || event.altKey || event.ctrlKey || event.metaKey) return;
    const isFolder = row.entry?.isFolder;
    const isOpen = isFolder && this.#open.has(row.entry.path);
    const page = Math.floor(this.element.clientHeight / ROW_PX);
    const parent = () => this.#rows.slice(0, at).findLastIndex(({ level }) => level < row.level);
    const action = {
      ArrowDown: () => this.#moveTo(at + 1),
      ArrowUp: () => this.#moveTo(at - 1),
      ArrowRight: () => (isOpen ? this.#moveTo(at + 1) : isFolder && this.#activate()),
      ArrowLeft: () => (isOpen ? this.#activate() : row.level > 1 && this.#moveTo(parent())),
      PageDown: () => this.#moveTo(at + page),
      PageUp: () => this.#moveTo(at - page),
      Home: () => this.#moveTo(0),
      End: () => this.#moveTo(Infinity),
      Enter: () => this.#activate(),
      " ": () => this.#activate(),
    }[event.key];
    if (!action) return;
    event.preventDefault();
    action();
  }

  #activate() {
    const { entry, level, action } = this.#rows[this.#active];
    if (!entry) return action?.();
    this.#selected = entry.isFolder ? undefined : entry.path;
    if (!entry.isFolder) this.#draw();
    else if (this.#open.has(entry.path)) this.#collapse(entry.path);
    else this.#expand(entry.path, level + 1);
    this.onSelect(entry);
  }

  #moveTo(at) {
    this.#active = Math.max(0, Math.min(at, this.#rows.length - 1));
    this.#draw();
    this.#canvas.querySelector(".active")?.scrollIntoView({ block: "nearest" });
  }
}

function totalsOf({ keys, bytes, isEstimate }) {
  return [
    keys !== undefined && h("span.hint", format.count(keys)),
    bytes !== undefined && h("span.hint.size", isEstimate && "~", format.size(bytes)),
  ];
}
