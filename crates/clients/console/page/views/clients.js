// The client connections of all members, or those behind one key or lease.
//
// The member collects the lists, and decides who holds and who waits. See `etcdctl clients`.

import * as api from "../api.js";
import { fromText, fullLabel, visible } from "../bytes.js";
import { badge, card, empty, failure, field, fill, h, keyLink, patch, records } from "../dom.js";
import * as format from "../format.js";
import { repeat } from "../monitor.js";

/**
 * Messages of the gateway. Numbers are strings, and fields with default values are missing.
 * @typedef {{ member?: string, address?: string, user?: string, has_other_users?: boolean,
 *   library?: string, age_ms?: string, is_closed?: boolean }} Client
 * @typedef {{ client: Client, connections?: string, watchers?: string, leases?: string,
 *   period_ms: string, requests?: string, writes?: string, written_bytes?: string,
 *   unsent_bytes?: string }} Activity
 * @typedef {{ key: string, lease?: string, ttl?: string, is_waiting?: boolean, renewer?: Client,
 *   renewed_ago_ms?: string }} Claim
 * @typedef {{ clients?: Activity[], claims?: Claim[], has_too_many_keys?: boolean,
 *   is_unconfirmed?: boolean, unlisted?: { member: string, reason: string }[] }} List
 */

const REFRESH_MS = 3000;
const ROWS_MAX = 200;
const IDENTITY = ["Member", "Address", "User", "Library"];

/** @type {(count: string | undefined, activity: Activity) => number} */
const perSecond = (count, { period_ms }) => (Number(count ?? 0) * 1000) / Number(period_ms);

/**
 * The numeric columns, each with its value and its format.
 * @type {Record<string, [(activity: Activity) => number, (value: number) => string]>}
 */
const COLUMNS = {
  Requests: [(it) => perSecond(it.requests, it), format.rate],
  Writes: [(it) => perSecond(it.writes, it), format.rate],
  Written: [(it) => perSecond(it.written_bytes, it), format.bandwidth],
  Watches: [(it) => Number(it.watchers ?? 0), format.count],
  Leases: [(it) => Number(it.leases ?? 0), format.count],
  Unsent: [(it) => Number(it.unsent_bytes ?? 0), format.size],
  Age: [(it) => (it.client.is_closed ? NaN : Number(it.client.age_ms ?? 0) / 1000), format.duration],
};

/**
 * @param {HTMLElement} root
 * @param {{ signal: AbortSignal, params: URLSearchParams }} view
 */
export function show(root, { signal, params }) {
  const content = h("div", empty("Loading…"));
  const key = params.get("key");
  const lease = params.get("lease");

  /** @type {() => Promise<any>} */
  let read;
  if (key) read = () => ofKey(key);
  else if (lease) read = () => ofLease(lease);
  else read = () => ofAll(controls);

  let latest = 0;
  const refresh = async () => {
    const ticket = ++latest;
    const result = await read().catch(explain);
    if (ticket === latest) patch(content, result);
  };
  const controls = filters(refresh);

  const all = h("a", { href: "#/clients" }, "All clients");
  fill(root, h("div.toolbar", key || lease ? all : controls.fields), content);
  repeat(refresh, REFRESH_MS, signal);
}

/** @param {() => void} onchange */
function filters(onchange) {
  const text = h("input", { type: "search", onchange });
  const prefix = h("input", { type: "search", onchange });
  const options = Object.keys(COLUMNS).map((name) => h("option", name));
  const order = h("select", { onchange }, options);
  const fields = [
    field("User, address or library", text),
    field("Key prefix", prefix),
    field("Sort by", order),
  ];
  const [textInput, prefixInput, orderInput] = /** @type {any[]} */ ([text, prefix, order]);
  return { fields, values: () => [textInput.value.trim(), prefixInput.value, orderInput.value] };
}

/** @param {ReturnType<typeof filters>} controls */
async function ofAll(controls) {
  const [text, prefix, order] = controls.values();
  /** @type {List} */
  const list = await api.call("quoin/clients", prefix ? { prefix: btoa(fromText(prefix)) } : {});

  const [value] = COLUMNS[order];
  const found = (list.clients ?? []).filter(({ client }) => {
    return [client.user, client.address, client.library].some((it) => it?.includes(text));
  });
  found.sort((a, b) => (value(b) || 0) - (value(a) || 0));

  const cells = (/** @type {Activity} */ it) => [
    ...identity(it.client, Number(it.connections)),
    ...Object.values(COLUMNS).map(([number, shown]) => shown(number(it))),
  ];
  const headings = [...IDENTITY, ...Object.keys(COLUMNS)];
  return [card("Connections", listed("Connections", headings, found, cells)), unknowns(list)];
}

/** @param {string} key */
async function ofKey(key) {
  /** @type {List} */
  const list = await api.call("quoin/clients", { key: btoa(key) });
  const watchers = listed("Watchers", IDENTITY, list.clients ?? [], (it) => identity(it.client));
  return [
    card(`Holders of ${fullLabel(key)}`, claims(list.claims ?? [])),
    card("Watchers", watchers),
    unknowns(list),
  ];
}

/** @param {string} hex */
async function ofLease(hex) {
  const title = `Lease ${visible(hex)}`;
  if (!/^-?[0-9a-f]{1,16}$/i.test(hex)) return card(title, empty("This is not a lease ID."));

  const size = BigInt(`0x${hex.replace("-", "")}`);
  const lease = String(BigInt.asIntN(64, hex.startsWith("-") ? -size : size));
  /** @type {List} */
  const list = await api.call("quoin/clients", { lease });
  const renewer = listed("Renewer", ["Renewed", ...IDENTITY], list.claims ?? [], renewal);
  return [card(title, list.claims ? renewer : empty("It does not exist.")), unknowns(list)];
}

/** @param {Claim[]} all */
function claims(all) {
  const headings = ["Role", "Key", "Lease", "Renewed", ...IDENTITY];
  return listed("Holders", headings, all, (claim) => [
    claim.is_waiting ? badge("Waits") : badge("Holds", "accent"),
    keyLink(atob(claim.key)),
    claim.lease ? h("span.mono", format.id(claim.lease)) : "None",
    ...renewal(claim),
  ]);
}

/** @param {Claim} claim */
function renewal({ renewer, renewed_ago_ms = "0" }) {
  const ago = renewer ? `${format.duration(Number(renewed_ago_ms) / 1000)} ago` : "Unknown";
  return [ago, ...identity(renewer ?? {})];
}

/**
 * Returns a table of the first of `items`.
 * @template T
 * @param {string} name
 * @param {string[]} headings
 * @param {T[]} items
 * @param {(item: T) => any[]} cells
 */
function listed(name, headings, items, cells) {
  if (!items.length) return empty("None is known.");
  const rest = items.length - ROWS_MAX;
  return [
    records(name, headings, items.slice(0, ROWS_MAX).map(cells)),
    rest > 0 && h("p.hint", `${format.count(rest)} more are not shown.`),
  ];
}

/** @param {Client} client */
function identity({ member, address, user, has_other_users, library, is_closed }, connections = 1) {
  const closed = connections > 1 ? `${format.count(connections)} closed` : "Closed";
  return [
    visible(member ?? "–"),
    [h("span.mono", visible(address ?? "–")), is_closed && h("div", badge(closed))],
    visible(user ?? "–") + (has_other_users ? " and others" : ""),
    visible(library ?? "–"),
  ];
}

/** @param {List} list */
function unknowns({ unlisted = [], is_unconfirmed, has_too_many_keys }) {
  const notes = unlisted.map((it) => `The clients of ${it.member} are unknown, because ${it.reason}.`);
  if (is_unconfirmed) notes.push("The keys may be out of date, because the member has no quorum.");
  if (has_too_many_keys) notes.push("Too many keys are below this one to list their holders.");
  return [
    notes.map((note) => h("p.notice", visible(note))),
    h("p.hint", "Clients behind a proxy or a load balancer appear as its connections."),
  ];
}

/** @param {any} error */
function explain(error) {
  if (!api.isUnsupported(error)) return failure(error);
  return empty("This server does not list its clients. Open the console of a quoin member.");
}
