// The format of a limit, which is a key; see docs/guides/tenants.md.

import { label } from "../bytes.js";
import * as format from "../format.js";

/**
 * @typedef {object} Limit
 * @property {string} key
 * @property {string} mod_revision
 * @property {string} subject The key without `PREFIX`, such as `user/alice`.
 * @property {Record<string, number>} [amounts] Undefined if members ignore the key.
 */

export const PREFIX = "__quoin/limits/";
const SUBJECT = /^(?:user\/.+|prefix\/.*)$/s;

/** `show` formats an amount without rounding, and `showUsage` a measurement if there is one. */
export const RESOURCES = [
  { name: "bytes", title: "Size", example: "100MB", isSize: true, showUsage: format.size },
  { name: "keys", title: "Keys", example: "50000", isSize: false, showUsage: format.count },
  { name: "rate", title: "Operations", example: "500", isSize: false },
  { name: "bandwidth", title: "Bandwidth", example: "5MB", isSize: true },
].map((resource) => {
  const showNumber = resource.isSize ? format.exactSize : format.count;
  const unit = resource.showUsage ? "" : "/s";
  return { ...resource, show: (/** @type {number} */ amount) => showNumber(amount) + unit };
});

/**
 * @param {import("../keys/change.js").StoredKey} stored
 * @returns {Limit}
 */
export function parseLimit({ key, value, mod_revision }) {
  const limit = { key, mod_revision, subject: key.slice(PREFIX.length) };
  try {
    const amounts = JSON.parse(value);
    const isValid = Object.entries(amounts).every(
      ([name, amount]) =>
        RESOURCES.some((resource) => resource.name === name) &&
        (amount === null || (Number.isInteger(amount) && amount > 0)),
    );
    const isObject = amounts.constructor === Object;
    return isObject && isValid && SUBJECT.test(limit.subject) ? { ...limit, amounts } : limit;
  } catch {
    return limit;
  }
}

/** @param {string} subject Such as `prefix//a/`, which has the kind `prefix` and the name `/a/`. */
export function splitSubject(subject) {
  const [kind, ...parts] = subject.split("/");
  return { kind, name: parts.join("/") };
}

/** @param {string} subject */
export function describe(subject) {
  const { kind, name } = splitSubject(subject);
  return `${label(kind)} ${label(name)}`;
}
