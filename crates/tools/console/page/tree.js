// Keys as a tree of folders, or as a flat list of search results.
//
// There is no tree in memory: the keys are sorted, so a folder is a run of them whose end is found
// by binary search. Only the rows in sight are elements. The tree is one tab stop, and the arrow
// keys move through it, as the ARIA tree pattern has it.

import { label } from "./bytes.js";
import { h, patch } from "./dom.js";
import { count } from "./format.js";

/** The height of a row, as in the style sheet. */
const ROW_PX = 28;
const SPARE_ROWS = 8;
/** Below this depth slashes no longer make folders. */
const DEPTH_MAX = 16;

export class Tree {
  #keys = [];
  #query = "";
  #openFolders = new Set();
  /** `{ path, name, level, position, siblings }`; a folder also has `size`, its number of keys. */
  #rows = [];
  #active = 0;
  #selected;
  #onSelect;
  #canvas = h("div");

  constructor(onSelect) {
    this.#onSelect = onSelect;
    const attributes = {
      role: "tree",
      tabindex: 0,
      "aria-label": "Keys",
      onscroll: () => this.#draw(),
      onkeydown: (event) => this.#press(event),
      onclick: (event) => this.#click(event),
    };
    this.element = h("div.tree", attributes, this.#canvas);
    new ResizeObserver(() => this.#draw()).observe(this.element);
  }

  /** Shows sorted keys; with a query, those that contain it. Returns how many these are. */
  show(keys, query) {
    if (query !== this.#query) this.#active = this.element.scrollTop = 0;
    const literal = query.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
    // Case is ignored for ASCII only: the other characters of a byte string are not letters.
    const pattern = new RegExp(literal, /[\x80-\xff]/.test(query) ? "" : "i");
    this.#keys = query ? keys.filter((key) => pattern.test(key)) : keys;
    this.#query = query;
    this.#layOut();
    return this.#keys.length;
  }

  /** Opens the folders above a key, selects it and scrolls to it. */
  reveal(key) {
    for (let level = 1, folder = ""; (folder = folderOf(key, folder, level)); level++) {
      this.#openFolders.add(folder);
    }
    this.#selected = key;
    this.#layOut();
    this.#moveTo(this.#rows.findIndex((row) => !row.size && row.path === key));
  }

  #layOut() {
    this.#rows = [];
    this.#addRows("", 0, this.#keys.length, 1);
    this.#active = Math.max(0, Math.min(this.#active, this.#rows.length - 1));
    this.#canvas.style.height = `${this.#rows.length * ROW_PX}px`;
    this.#draw();
  }

  #addRows(parent, from, to, level) {
    const siblings = { count: 0 };
    for (let at = from; at < to;) {
      const folder = this.#query ? "" : folderOf(this.#keys[at], parent, level);
      const size = folder ? endOfFolder(this.#keys, folder, at, to) - at : 0;
      const path = folder || this.#keys[at];
      const name = path.slice(parent.length) || path;
      this.#rows.push({ path, name, level, size, siblings, position: ++siblings.count });
      if (this.#openFolders.has(folder)) this.#addRows(folder, at, at + size, level + 1);
      at += size || 1;
    }
  }

  #draw() {
    const { scrollTop, clientHeight } = this.element;
    const first = Math.floor(scrollTop / ROW_PX) - SPARE_ROWS;
    const length = Math.ceil(clientHeight / ROW_PX) + 2 * SPARE_ROWS;
    // The active row exists even out of sight, because screen readers are pointed at it.
    const wanted = new Set(Array.from({ length }, (_, at) => first + at)).add(this.#active);
    const shown = [...wanted].filter((at) => this.#rows[at]).sort((a, b) => a - b);
    patch(
      this.#canvas,
      shown.map((at) => this.#item(at)),
    );
    this.element.setAttribute("aria-activedescendant", shown.length ? `row-${this.#active}` : "");
  }

  #item(at) {
    const { path, name, level, size, siblings, position } = this.#rows[at];
    const attributes = {
      id: `row-${at}`,
      role: "treeitem",
      title: label(path),
      "data-row": at,
      "aria-level": level,
      "aria-posinset": position,
      "aria-setsize": siblings.count,
      "aria-expanded": size ? this.#openFolders.has(path) : undefined,
      "aria-selected": size ? undefined : path === this.#selected,
    };
    const content = [h("span.mono", label(name)), size > 0 && h("span.hint", count(size))];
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
    const isOpen = row.size > 0 && this.#openFolders.has(row.path);
    const page = Math.floor(this.element.clientHeight / ROW_PX);
    const parent = () => this.#rows.slice(0, at).findLastIndex(({ level }) => level < row.level);
    const action = {
      ArrowDown: () => this.#moveTo(at + 1),
      ArrowUp: () => this.#moveTo(at - 1),
      ArrowRight: () => (isOpen ? this.#moveTo(at + 1) : row.size && this.#activate()),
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
    const { path, size } = this.#rows[this.#active];
    if (size) {
      if (!this.#openFolders.delete(path)) this.#openFolders.add(path);
      this.#layOut();
    } else {
      this.#selected = path;
      this.#draw();
      this.#onSelect(path);
    }
  }

  #moveTo(at) {
    this.#active = Math.max(0, Math.min(at, this.#rows.length - 1));
    this.#draw();
    this.#canvas.querySelector(".active")?.scrollIntoView({ block: "nearest" });
  }
}

/** Returns the folder directly below `parent` that holds a key, or "" if `parent` itself does. */
function folderOf(key, parent, level) {
  // A leading slash belongs to the name: "/registry/" is one folder, not two.
  return level > DEPTH_MAX ? "" : key.slice(0, key.indexOf("/", parent.length + 1) + 1);
}

function endOfFolder(keys, folder, low, high) {
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (keys[middle].startsWith(folder)) low = middle + 1;
    else high = middle;
  }
  return low;
}
