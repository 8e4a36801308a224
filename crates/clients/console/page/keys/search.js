// Finds live or deleted keys by a part of their name.
//
// quoin searches on the server with `Search`. On etcd, the page reads names page by page and keeps
// only the matches. A page can be empty although later ones are not.

import { matcher, sharedBytes } from "./match.js";
import * as source from "./source.js";

/**
 * @typedef {{ prefix: string, text: string, isDeleted: boolean }} Query
 * @typedef {import("./source.js").Page} Page
 * @typedef {import("./source.js").Range} Range
 */

const PAGE_MATCHES = 500;
const SCANNED_KEYS = 10_000;

/**
 * Follows `next` until it has a page of matches, reaches the last key or is stopped. Yields the
 * matches so far and the position after each request.
 * @param {Query} query
 * @param {string} start
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Page>}
 */
export async function* search(query, start, signal) {
  /** @type {Page["entries"]} */
  let entries = [];
  do {
    const whole = () => searchRanges(query, start, [source.rangeOfPrefix(query.prefix)]);
    const inParts = (/** @type {Range[]} */ parts) => searchRanges(query, start, parts);
    const page = await source.readPermitted(query.prefix, whole, inParts);
    if (signal.aborted) return;
    entries = entries.concat(page.entries);
    start = page.next;
    yield { entries, next: start };
  } while (start && entries.length < PAGE_MATCHES);
}

/**
 * Returns one page from the first range that extends beyond `start`.
 * @param {Query} query
 * @param {string} start
 * @param {Range[]} ranges
 * @returns {Promise<Page>}
 */
async function searchRanges({ text, isDeleted }, start, ranges) {
  const [rest, following] = source.rangesFrom(ranges, start);
  if (!rest) return { entries: [], next: "" };
  const afterRange = following?.from ?? "";
  // `Search` takes only prefixes, while a role can grant any range.
  const [prefix] = ranges.filter(({ to }) => to === rest.to).map(source.prefixOfRange);
  if (prefix !== undefined) {
    const bytes = { prefix: btoa(prefix), text: btoa(sharedBytes(text)), start: btoa(rest.from) };
    const request = { ...bytes, limit: PAGE_MATCHES, deleted: isDeleted };
    /** @type {{ matches?: { key: string }[], next?: string } | undefined} */
    const response = await source.inspect("search", request);
    if (response) {
      const keys = (response.matches ?? []).map(({ key }) => atob(key));
      const entries = keys.filter(matcher(text)).map((path) => ({ path }));
      return { entries, next: atob(response.next ?? "") || afterRange };
    }
    if (isDeleted) {
      const hint = "To open one, type its full name in the search, and press Enter.";
      throw new Error(`This server cannot list deleted keys. ${hint}`);
    }
  }
  if (isDeleted) return { entries: [], next: afterRange };
  const page = await scan(rest, text);
  return { ...page, next: page.next || afterRange };
}

/**
 * @param {Range} range
 * @param {string} text
 * @returns {Promise<Page>}
 */
async function scan(range, text) {
  const { pairs, more } = await source.readPage(range, SCANNED_KEYS, { keys_only: true });
  const matches = pairs.map(({ key }) => key).filter(matcher(text));
  const entries = matches.slice(0, PAGE_MATCHES).map((path) => ({ path }));
  return { entries, next: matches[PAGE_MATCHES] ?? (more ? `${pairs.at(-1)?.key}\0` : "") };
}
