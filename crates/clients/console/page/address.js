// The addresses of the screens: `#/NAME?PARAMETER=VALUE`.
//
// Values are byte strings, percent-encoded byte by byte. So an address can name any key, and one
// that is typed as text names the key with that text in UTF-8.

import { fromText } from "./bytes.js";

/** A longer value gets no address, because browsers limit the length of a URL. */
const VALUE_BYTES_MAX = 2048;

/**
 * Returns the address of a screen with one parameter, or undefined if the value is too long.
 * @param {string} screen
 * @param {string} name
 * @param {string} bytes
 */
export function address(screen, name, bytes) {
  if (bytes.length > VALUE_BYTES_MAX) return undefined;

  const escape = (/** @type {string} */ byte) =>
    `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;
  return `#/${screen}?${name}=${bytes.replace(/[^\w./-]/g, escape)}`;
}

/**
 * Splits an address into that of its screen, and its parameters.
 * @param {string} hash
 */
export function parseAddress(hash) {
  const [, screen, query] = hash.match(/^#?\/?([^?]*)\??(.*)$/s) ?? ["", "", ""];
  const pairs = query.split("&").filter(Boolean).map(parseParameter);
  return { href: `#/${screen}`, params: new URLSearchParams(pairs) };
}

/** @param {string} text */
function parseParameter(text) {
  const [name, ...parts] = text.split("=");
  const encoded = fromText(parts.join("=")).replaceAll("+", " ");
  const value = encoded.replace(/%([\da-f]{2})/gi, (_, hex) =>
    String.fromCharCode(parseInt(hex, 16)),
  );
  return [name, value];
}
