// The table of a watch's latest events and gaps, the newest first.

import { excerpt } from "../bytes.js";
import { badge, fill, h, keyLink, patch, row, table } from "../dom.js";
import * as format from "../format.js";

/** @typedef {import("./follower.js").WatchEvent} WatchEvent */

const HEADINGS = ["Received", "Revision", "Event", "Key", "Value"];
const ROWS_MAX = 200;
/** Keys and values that may wait for the next `draw`, in base64. */
const PENDING_BYTES_MAX = 8 << 20;

export class EventTable {
  element = table("Events", HEADINGS, []);
  /** Counts the events and the gaps, also those whose rows are gone. */
  counter = h("span");
  #rows = this.element.querySelector("tbody");
  /** @type {WatchEvent[]} */
  #pending = [];
  #pendingBytes = 0;
  #events = 0;
  #gaps = 0;
  /**
   * The revisions of the shown events since the last gap.
   * @type {string[]}
   */
  #revisions = [];

  /** The revision from which a new watch would show the events since the last gap again. */
  get firstRevision() {
    return this.#revisions.at(0);
  }

  /** @param {WatchEvent} event */
  addEvent(event) {
    this.#events++;
    if (this.#revisions.push(event.kv.mod_revision) > ROWS_MAX) this.#revisions.shift();
    if (this.#pending.push(event) > ROWS_MAX) this.#pending.shift();

    this.#pendingBytes += event.kv.key.length + (event.kv.value?.length ?? 0);
    if (this.#pendingBytes > PENDING_BYTES_MAX) this.draw();
  }

  /** @param {string} text */
  addGap(text) {
    this.#gaps++;
    this.#revisions = [];
    this.draw();

    const notice = h("p.notice", { role: "alert" }, text);
    this.#rows.prepend(h("tr.gap", h("td", { colspan: HEADINGS.length }, notice)));
  }

  clear() {
    this.#pending = [];
    this.#revisions = [];
    this.#events = 0;
    this.#gaps = 0;
    fill(this.#rows);
    this.draw();
  }

  draw() {
    this.#rows.prepend(...this.#pending.reverse().map(eventRow));
    this.#pending = [];
    this.#pendingBytes = 0;
    while (this.#rows.children.length > ROWS_MAX) this.#rows.lastChild.remove();

    patch(
      this.counter,
      format.plural(this.#events, "event"),
      this.#events > ROWS_MAX && `, the last ${ROWS_MAX} shown`,
      this.#gaps > 0 && `, ${format.plural(this.#gaps, "gap")}`,
    );
  }
}

/** @param {WatchEvent} event */
function eventRow({ type, kv }) {
  return row(
    h("span.hint", format.clock(Date.now())),
    kv.mod_revision,
    type === "DELETE" ? badge("Delete", "bad") : badge("Put", "accent"),
    keyLink(atob(kv.key)),
    h("span.mono", excerpt(atob(kv.value ?? ""))),
  );
}
