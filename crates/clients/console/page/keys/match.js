// Matches a part of a key's name, ignoring case.
//
// The server ignores only the case of ASCII letters. For any other letter, it gets the longest run
// of bytes that all spellings of the text share, and the page filters its matches.

import { fromText, toArray } from "../bytes.js";

/** Replaces the bytes of a binary key that are not UTF-8, so that the rest can still match. */
const LENIENT_UTF8 = new TextDecoder("utf-8", { ignoreBOM: true });

/**
 * Returns a test of whether a key contains the text.
 * @param {string} text A byte string.
 */
export function matcher(text) {
  const wanted = foldCase(text);
  return (/** @type {string} */ key) => foldCase(key).includes(wanted);
}

/**
 * Returns bytes that every matching key contains, apart from the case of ASCII letters.
 * @param {string} text A byte string.
 */
export function sharedBytes(text) {
  const runs = [""];
  for (const character of decode(text)) {
    const bytes = fromText(character);
    const shared = bytes.length === 1 ? bytes : sharedStart(character);
    runs[runs.length - 1] += shared;
    if (shared !== bytes) runs.push("");
  }
  return runs.reduce((longest, run) => (run.length > longest.length ? run : longest));
}

/**
 * Returns the first bytes that a character has in both cases.
 * @param {string} character
 */
function sharedStart(character) {
  const cases = [character, character.toLowerCase(), character.toUpperCase()];
  // A letter such as ß, whose capital is two letters, matches only itself.
  const [bytes, ...others] = cases.filter((each) => [...each].length === 1).map(fromText);
  const end = [...bytes].findIndex((byte, at) => others.some((other) => other[at] !== byte));
  return end < 0 ? bytes : bytes.slice(0, end);
}

/** @param {string} bytes */
function foldCase(bytes) {
  // The lowercase form of Σ depends on its position in the word.
  return decode(bytes).toLowerCase().replaceAll("ς", "σ");
}

/** @param {string} bytes */
function decode(bytes) {
  return /[\x80-\xff]/.test(bytes) ? LENIENT_UTF8.decode(toArray(bytes)) : bytes;
}
