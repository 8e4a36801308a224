// The keys that are attached to a lease, and the revocation that deletes them.
//
// Invariant: a lease is revoked only if its keys are those that the dialog has shown. The API has
// no conditional revocation, so the page compares them in the request before it.

import * as api from "../api.js";
import { fullLabel } from "../bytes.js";
import { dialog } from "../dialog.js";
import { button, failure, fill, h, keyLink, scrolling } from "../dom.js";
import * as format from "../format.js";
import * as source from "../keys/source.js";

const FIRST_PAGE_KEYS = 20;
const PAGE_KEYS = 500;
/** The API cannot page the keys, so a longer list is read again only on request. */
const POLLED_KEYS_MAX = 5000;
const UNREADABLE = "Your roles do not allow reading all of its keys.";

/** A disclosure with the keys of one lease. */
export class KeyList {
  #id;
  #body = h("div");
  /** @type {string[] | undefined} */
  #keys;
  #shownMax = FIRST_PAGE_KEYS;
  /** Identifies the shown content, which is left alone while it is current. */
  #content = "";

  /** @param {string} id */
  constructor(id) {
    this.#id = id;
    const ontoggle = () => this.refresh(true);
    this.element = h("details", { ontoggle }, h("summary", "Show keys"), this.#body);
  }

  /** @param {boolean} isRequested Whether the user has asked for it, as opposed to a poll. */
  async refresh(isRequested) {
    const isLong = (this.#keys?.length ?? 0) > POLLED_KEYS_MAX;
    if (!this.element.open || (isLong && !isRequested)) return;

    try {
      this.#keys = await readKeys(this.#id);
      this.#draw();
    } catch (error) {
      this.#content = "";
      fill(this.#body, failure(error));
    }
  }

  #draw() {
    const keys = this.#keys;
    const shown = keys?.slice(0, this.#shownMax) ?? [];
    const content = JSON.stringify([shown, keys?.length]);
    if (content === this.#content) return;
    this.#content = content;
    if (!keys) return void fill(this.#body, h("div.hint", UNREADABLE));

    const showMore = () => {
      this.#shownMax += PAGE_KEYS;
      this.#draw();
      this.#body.querySelectorAll("a")[shown.length].focus();
    };
    fill(
      this.#body,
      shown.map((key) => h("div", keyLink(key))),
      h("div.hint", `${format.plural(keys.length, "key")} in all`),
      keys.length > shown.length && button("Show more", showMore),
    );
  }
}

/**
 * Revoking needs write permission on every attached key.
 * @param {string} id
 */
export async function mayRevoke(id) {
  const granted = await source.permissions();
  if (!granted.isRestricted) return true;

  const keys = await readKeys(id).catch(() => undefined);
  return keys?.every((key) => granted.mayChange(source.rangeOfKey(key)));
}

/**
 * @param {string} id
 * @param {() => void} onChange
 */
export async function revokeLease(id, onChange) {
  const body = h("div.stack");
  /** @type {string | undefined} */
  let shown;
  /** Shows the current keys, and returns whether they differ from those shown before. */
  const refresh = async () => {
    const keys = await readKeys(id);
    const before = shown;
    shown = JSON.stringify(keys ?? null);
    fill(body, doomedKeys(keys));
    // A lease that has lost all its keys deletes none.
    return shown !== before && keys?.length !== 0;
  };
  const action = async () => {
    if (await refresh()) {
      throw new Error("The lease's keys have changed. Review them, and confirm again.");
    }
    await api.call("lease/revoke", { ID: id }).catch((error) => {
      // The lease has expired, or the response to an earlier attempt was lost.
      if (error.code !== api.Code.NOT_FOUND) throw error;
    });
    onChange();
  };

  await refresh().catch((error) => fill(body, failure(error)));
  dialog({ title: `Revoke lease ${format.id(id)}?`, body, verb: "Revoke", action });
}

/** @param {string[] | undefined} keys */
function doomedKeys(keys) {
  if (!keys) return h("p", `All keys that are attached to it are deleted. ${UNREADABLE}`);
  if (!keys.length) return h("p", "No key is attached to it.");

  const names = keys.slice(0, PAGE_KEYS).map((key) => h("li.mono", fullLabel(key)));
  const others = keys.length - names.length;
  const list = h("ul.names", names, others > 0 && h("li", `and ${format.count(others)} more`));
  return [h("p", `This deletes ${format.plural(keys.length, "key")}:`), scrolling("Keys", list)];
}

/**
 * Returns the attached keys in order, or undefined if the user may not read all of them.
 * @param {string} id
 * @returns {Promise<string[] | undefined>}
 */
async function readKeys(id) {
  try {
    const { keys = [] } = await api.call("lease/timetolive", { ID: id, keys: true });
    return keys.map((/** @type {string} */ key) => atob(key)).sort();
  } catch (error) {
    if (!source.isDenied(error)) throw error;
    return undefined;
  }
}
