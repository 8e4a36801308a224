// Reads the key space for the key pages: the user's permissions, folder listings and paged ranges.
//
// quoin lists a folder with one `Browse` call. On etcd, and in a folder that the user can read only
// in part, the page lists it with range requests that skip over each subfolder.

import * as api from "../api.js";
import { label, prefixRange } from "../bytes.js";

/**
 * @typedef {{ from: string, to: string | null }} Range Excludes `to`. Null means unbounded.
 * @typedef {object} Entry
 * @property {string} path A key, or the common prefix of a folder's keys.
 * @property {boolean} [isFolder]
 * @property {number} [keys]
 * @property {number} [bytes] The size of the values, if the server reports it.
 * @property {boolean} [isEstimate]
 * @typedef {object} Page
 * @property {Entry[]} entries
 * @property {string} next The start of the next page, or "" after the last page.
 * @property {number} [keys] The number of keys on all pages. Set on the first page.
 */

const PAGE_ENTRIES = 500;
/** A skip scan returns a short page once it exceeds either bound. */
const SCAN_REQUESTS_MAX = 100;
const SCAN_MS_MAX = 700;

/** @type {Range} */
const ALL_KEYS = { from: "\0", to: null };

/** The ranges that a user can read and write. */
export class Permissions {
  /**
   * @param {Range[]} read
   * @param {Range[]} write
   */
  constructor(read, write) {
    this.read = merge(read);
    this.write = merge(write);
  }

  get isRestricted() {
    return !covers(this.read, ALL_KEYS) || !covers(this.write, ALL_KEYS);
  }

  /** @param {Range} range */
  mayRead(range) {
    return covers(this.read, range);
  }

  /**
   * Every change compares revisions first, so it also needs read permission.
   * @param {Range} range
   */
  mayChange(range) {
    return Boolean(api.settings.writable) && this.mayRead(range) && covers(this.write, range);
  }

  /**
   * Returns the readable parts of a range, in order.
   * @param {Range} range
   */
  readableParts({ from, to }) {
    const parts = this.read.map((part) => ({
      from: part.from > from ? part.from : from,
      to: endsAfter(part.to, to) ? to : part.to,
    }));
    return parts.filter((part) => endsAfter(part.to, part.from));
  }
}

const UNRESTRICTED = new Permissions([ALL_KEYS], [ALL_KEYS]);

/** @type {Promise<Permissions> | undefined} */
let lookup;
/** The result of `lookup`, once it has completed. */
let known = UNRESTRICTED;
let hasInspect = true;

/**
 * Returns the user's permissions. The lookup writes Raft entries, so its result is cached. If it
 * fails or the user has no name, the page offers everything and the server decides.
 */
export function permissions() {
  lookup ??= lookUpPermissions().then(
    (found) => (known = found),
    () => {
      lookup = undefined;
      return known;
    },
  );
  return lookup;
}

export function forgetPermissions() {
  lookup = undefined;
  known = UNRESTRICTED;
}

async function lookUpPermissions() {
  const name = api.userName();
  if (!name) return UNRESTRICTED;
  try {
    // This succeeds for root, and for every user while authentication is disabled.
    await api.call("auth/user/list");
    return UNRESTRICTED;
  } catch (error) {
    if (!isDenied(error)) throw error;
  }
  /** @type {{ roles?: string[] }} */
  const { roles = [] } = await api.call("auth/user/get", { name });
  const requests = roles.map((role) => ({ role }));
  const responses = await api.callEach("auth/role/get", requests, new AbortController().signal);
  /** @type {{ permType?: string, key?: string, range_end?: string }[]} */
  const grants = responses.flatMap((response) => response.perm ?? []);
  const except = (/** @type {string} */ type) =>
    grants.filter(({ permType = "READ" }) => permType !== type).map(decodeRange);
  return new Permissions(except("WRITE"), except("READ"));
}

/**
 * Calls `whole`, or `inParts` if the user can read only parts of the prefix.
 * @template T
 * @param {string} prefix
 * @param {() => Promise<T>} whole
 * @param {(parts: Range[]) => Promise<T>} inParts
 */
export async function readPermitted(prefix, whole, inParts) {
  const range = rangeOfPrefix(prefix);
  if (known.mayRead(range)) {
    try {
      return await whole();
    } catch (error) {
      if (!isDenied(error)) throw error;
    }
  }
  const granted = await permissions();
  if (!granted.mayRead(range)) return inParts(granted.readableParts(range));
  throw new Error("You may not list all of these keys. Enter a prefix that your roles can read.");
}

/**
 * Calls an RPC that only quoin has. Returns undefined if the server lacks it.
 * @param {string} name
 * @param {object} request
 */
export async function inspect(name, request) {
  if (!hasInspect) return undefined;
  try {
    return await api.call(`quoin/${name}`, request);
  } catch (error) {
    if (!api.isUnsupported(error)) throw error;
    hasInspect = false;
    return undefined;
  }
}

/**
 * Returns one page of a folder's entries.
 * @param {string} folder
 * @param {string} start
 * @param {boolean} isFlat Whether to list all keys below the folder, without subfolders.
 * @returns {Promise<Page>}
 */
export function listFolder(folder, start, isFlat) {
  const pathOf = (/** @type {string} */ key) => (isFlat ? "" : folderOf(key, folder));
  const scan = async (/** @type {Range[]} */ parts) => ({
    ...(await skipScan(rangesFrom(parts, start), pathOf)),
    keys: start ? undefined : await countKeys(parts),
  });
  const whole = async () =>
    (!isFlat && (await browse(folder, start))) || scan([rangeOfPrefix(folder)]);
  return readPermitted(folder, whole, scan);
}

/**
 * @param {string} folder
 * @param {string} start
 * @returns {Promise<Page | undefined>}
 */
async function browse(folder, start) {
  const request = { prefix: btoa(folder), start: btoa(start), limit: PAGE_ENTRIES };
  const response = await inspect("browse", request);
  if (!response) return undefined;
  const entries = (response.entries ?? []).map((/** @type {any} */ entry) => ({
    path: atob(entry.path),
    isFolder: Boolean(entry.is_directory),
    keys: Number(entry.keys ?? 0),
    bytes: Number(entry.value_bytes ?? 0),
    isEstimate: Boolean(entry.is_estimate),
  }));
  return { entries, next: atob(response.next ?? ""), keys: Number(response.keys ?? 0) };
}

/**
 * Lists ranges at one revision. A response's `count` covers the rest of its range, so the size of a
 * skipped folder is the difference between two counts.
 * @param {Range[]} ranges
 * @param {(key: string) => string} folderOfKey
 * @returns {Promise<Page>}
 */
async function skipScan(ranges, folderOfKey) {
  /** @type {(Entry & { keys: number })[]} */
  const entries = [];
  const deadline = performance.now() + SCAN_MS_MAX;
  let [revision, requests] = ["0", 0];
  for (let { from, to } of ranges) {
    for (let skipped; endsAfter(to, from);) {
      const options = { revision, keys_only: true };
      const page = await readPage({ from, to }, PAGE_ENTRIES, options);
      revision = page.revision;
      if (skipped) skipped.keys -= page.count;
      if (!page.pairs.length) break;
      const isFull =
        entries.length >= PAGE_ENTRIES ||
        ++requests > SCAN_REQUESTS_MAX ||
        (entries.length > 0 && performance.now() > deadline);
      // A folder can span several ranges, and must not span two pages.
      const isSameFolder = folderOfKey(page.pairs[0].key) === entries.at(-1)?.path;
      if (isFull && !isSameFolder) return { entries, next: from };
      for (const { key } of page.pairs) {
        const folder = folderOfKey(key);
        const last = entries.at(-1);
        if (last && folder === last.path) last.keys++;
        else entries.push({ path: folder || key, isFolder: Boolean(folder), keys: 1 });
      }
      if (!page.more) break;
      const last = entries[entries.length - 1];
      skipped = last.isFolder ? last : undefined;
      if (skipped) skipped.keys += page.count - page.pairs.length;
      // A folder ends with a slash, and "0" is the next byte.
      from = skipped ? `${last.path.slice(0, -1)}0` : `${last.path}\0`;
    }
  }
  return { entries, next: "" };
}

/**
 * Counts the keys with a prefix that the user may read.
 * @param {string} prefix
 */
export const countPrefix = (prefix) =>
  readPermitted(prefix, () => countKeys([rangeOfPrefix(prefix)]), countKeys);

/** @param {Range[]} ranges */
async function countKeys(ranges) {
  let keys = 0;
  for (const range of ranges) {
    keys += Number((await api.range({ ...encodeRange(range), count_only: true })).count ?? 0);
  }
  return keys;
}

/**
 * Reads up to `limit` keys, or fewer if the response would be too large. Values stay in base64.
 * @param {Range} range
 * @param {number} limit
 * @param {{ revision?: string, keys_only?: boolean }} options Revision "0" is the current one.
 * @returns {Promise<{ pairs: { key: string, value?: string, lease?: string }[], count: number,
 *   more: boolean, revision: string }>}
 */
export async function readPage(range, limit, options) {
  try {
    const response = await api.range({ ...encodeRange(range), ...options, limit });
    const { kvs = [], count = 0, more = false, header } = response;
    const pairs = kvs.map((/** @type {any} */ pair) => ({ ...pair, key: atob(pair.key) }));
    const revision = Number(options.revision) ? options.revision : header.revision;
    return { pairs, count: Number(count), more, revision };
  } catch (error) {
    if (codeOf(error) !== api.Code.RESOURCE_EXHAUSTED || limit === 1) throw error;
    return readPage(range, Math.ceil(limit / 10), options);
  }
}

/**
 * Returns the folder directly below `parent` that contains a key, or "" if there is none. A leading
 * slash belongs to the name: "/registry/" is one folder, not two.
 * @param {string} key
 * @param {string} parent
 */
export function folderOf(key, parent) {
  return key.slice(0, key.indexOf("/", parent.length + 1) + 1);
}

/** @param {string} prefix */
export const rangeOfPrefix = (prefix) => decodeRange(prefixRange(prefix));

/** @param {string} key */
export const rangeOfKey = (key) => ({ from: key, to: `${key}\0` });

/** @param {Range} range */
export const encodeRange = ({ from, to }) => ({ key: btoa(from), range_end: btoa(to ?? "\0") });

/**
 * Returns the prefix whose keys are exactly this range, or undefined.
 * @param {Range} range
 */
export function prefixOfRange({ from, to }) {
  if (from === "\0" && to === null) return "";
  return rangeOfPrefix(from).to === to ? from : undefined;
}

/** @param {Range} range */
export function describeRange(range) {
  const { from, to } = range;
  const prefix = prefixOfRange(range);
  if (prefix !== undefined) return prefix ? `${label(prefix)}*` : "all keys";
  if (to === null) return `from ${label(from)}`;
  return to === `${from}\0` ? label(from) : `${label(from)} to before ${label(to)}`;
}

/**
 * Returns why a typed prefix is probably not the intended one, or "".
 * @param {string} prefix
 */
export function prefixDoubt(prefix) {
  const name = `The prefix ${label(prefix)}`;
  if (prefix.endsWith("*")) return `${name} matches only keys that have the * too. Leave it out.`;
  return /^[ \t]|[ \t]$/.test(prefix) ? `${name} starts or ends with a space.` : "";
}

/**
 * Returns the parts of sorted ranges that lie at or after `start`.
 * @param {Range[]} ranges
 * @param {string} start
 */
export function rangesFrom(ranges, start) {
  const remaining = ranges.filter(({ to }) => endsAfter(to, start));
  return remaining.map(({ from, to }) => ({ from: from > start ? from : start, to }));
}

/** @param {unknown} error */
export const codeOf = (error) => /** @type {{ code?: number }} */ (error).code;

/**
 * A watch reports the denial as text, without a code.
 * @param {unknown} error
 */
export const isDenied = (error) => /etcdserver: permission denied/.test(String(error));

/**
 * @param {{ key?: string, range_end?: string }} request
 * @returns {Range}
 */
function decodeRange({ key = "", range_end = "" }) {
  const [from, end] = [atob(key) || "\0", atob(range_end)];
  return end ? { from, to: end === "\0" ? null : end } : rangeOfKey(from);
}

/**
 * @param {string | null} end
 * @param {string | null} other
 */
function endsAfter(end, other) {
  return other !== null && (end === null || end > other);
}

/**
 * @param {Range[]} ranges Merged ranges.
 * @param {Range} inner
 */
function covers(ranges, inner) {
  return ranges.some(({ from, to }) => from <= inner.from && !endsAfter(inner.to, to));
}

/**
 * Sorts ranges and joins those that overlap or touch.
 * @param {Range[]} ranges
 */
function merge(ranges) {
  /** @type {Range[]} */
  const merged = [];
  for (const range of [...ranges].sort((a, b) => (a.from < b.from ? -1 : 1))) {
    const last = merged.at(-1);
    if (!last || endsAfter(range.from, last.to)) merged.push({ ...range });
    else if (endsAfter(range.to, last.to)) last.to = range.to;
  }
  return merged;
}
