// State that outlives a reload of the page, and ends with the tab.
//
// Invariant: each user has their own state, and it contains no value of a key.

import { userName } from "./api.js";

/**
 * @param {string} name
 * @param {unknown} value
 */
export function remember(name, value) {
  try {
    sessionStorage.setItem(storageKey(name), JSON.stringify(value));
  } catch {
    // The storage is full. An older value would be wrong, and the page works without one.
    sessionStorage.removeItem(storageKey(name));
  }
}

/**
 * Returns the remembered value, or null.
 * @param {string} name
 */
export function recall(name) {
  return JSON.parse(sessionStorage.getItem(storageKey(name)) ?? "null");
}

/** @param {string} name */
function storageKey(name) {
  return `${name}:${userName()}`;
}
