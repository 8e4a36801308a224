// The leases, each with a countdown.
//
// The API gives the time of one lease for each call, so only one page of them is asked for. Between
// two refreshes the countdown runs on the browser's clock.

import * as api from "../api.js";
import { fromText } from "../bytes.js";
import { button, changeButton, failure, fill, h, patch, row, table } from "../dom.js";
import * as format from "../format.js";
import { identity } from "../identity.js";
import * as source from "../keys/source.js";
import { KeyList, mayRevoke, revokeLease } from "../leases/keys.js";
import { repeat } from "../monitor.js";

const PAGE_LEASES = 25;
/** A search finds the leases of this many keys with its prefix. */
const SEARCHED_KEYS_MAX = 1000;
const TYPING_PAUSE_MS = 200;
const REFRESH_MS = 3000;
const TICK_MS = 500;
/** A longer list of IDs is only loaded again on request, because the API cannot page it. */
const POLLED_IDS_MAX = 5000;

export function show(root, { signal, params }) {
  let ids = [];
  let page = 0;
  /** Listing needs read permission on the keys of all leases. Without it, only lookups work. */
  let mayList = true;
  let shown = new Map();
  /** A link names one lease, whereas typed text can be a part of an ID. */
  let isLinked = params.has("id");
  /** The leases of the keys that start with the searched text. */
  let byKey = { ids: [], isPartial: false };
  let typing;

  const name = "Find a lease by ID or key prefix";
  const value = params.get("id") ?? "";
  const search = h("input", { type: "search", "aria-label": name, placeholder: name, value });
  search.oninput = () => {
    isLinked = false;
    clearTimeout(typing);
    typing = setTimeout(() => searchKeys().then(() => turnTo(0)), TYPING_PAUSE_MS);
  };
  const previous = button("Previous", () => turnTo(page - 1));
  const next = button("Next", () => turnTo(page + 1));
  previous.disabled = next.disabled = true;
  const toolbar = h("div.toolbar", search, button("Reload", reloadAll), previous, next);
  const headings = ["ID", "Remaining", "Granted", "Keys"];
  const list = table("Leases", api.settings.writable ? [...headings, "Action"] : headings, []);
  const rows = list.querySelector("tbody");
  const status = h("div.footer", "Loading…");
  fill(root, h("div.card.pane.leases", toolbar, list, status));
  const refresh = () => (mayList && ids.length <= POLLED_IDS_MAX ? reload() : turnTo(page));
  repeat(refresh, REFRESH_MS, signal);
  repeat(() => shown.forEach((lease) => lease.tick()), TICK_MS, signal);

  async function reloadAll() {
    shown.forEach((lease) => lease.keys.refresh(true));
    await searchKeys();
    await reload();
  }

  async function searchKeys() {
    const text = search.value;
    const prefix = isLinked ? "" : fromText(text);
    const found = await leasesOfPrefix(prefix).catch((error) => ({ ids: [], error }));
    if (text === search.value) byKey = found;
  }

  function findIds() {
    // etcdctl pads IDs with zeros.
    const query = search.value.trim().toLowerCase().replace(/^0+/, "");
    if (!mayList) return [...new Set([...parseId(query), ...byKey.ids])];

    const matches = (id) => (isLinked ? id === query : id.includes(query));
    const ofKeys = new Set(byKey.ids);
    return ids.filter((ID) => matches(format.id(ID)) || ofKeys.has(ID));
  }

  async function reload() {
    try {
      const { leases = [] } = await api.call("lease/leases");
      ids = leases.map(({ ID }) => ID).sort();
      mayList = true;
    } catch (error) {
      if (!source.isDenied(error)) return patch(status, failure(error));
      mayList = false;
    }
    await turnTo(page);
  }

  async function turnTo(wanted) {
    const found = findIds();
    const pages = Math.ceil(found.length / PAGE_LEASES) || 1;
    page = Math.max(0, Math.min(wanted, pages - 1));
    previous.disabled = page === 0;
    next.disabled = page === pages - 1;
    const onPage = found.slice(page * PAGE_LEASES, (page + 1) * PAGE_LEASES);
    showRows(onPage);
    try {
      const times = await api.callEach(
        "lease/timetolive",
        onPage.map((ID) => ({ ID })),
        signal,
      );
      times.forEach((time, at) => shown.get(onPage[at])?.update(time));
      shown.forEach((lease) => lease.keys.refresh(false));
      if (byKey.error) throw byKey.error;
      if (mayList) {
        const partial = byKey.isPartial && `, of the first ${format.count(SEARCHED_KEYS_MAX)} keys`;
        const total = format.plural(found.length, "lease");
        patch(status, total, partial, `, page ${page + 1} of ${pages}`);
      } else {
        times.forEach(({ TTL }, at) => Number(TTL) < 0 && shown.get(onPage[at])?.element.remove());
        patch(status, "Your roles do not allow listing all leases. Enter the full ID, or a key.");
      }
    } catch (error) {
      patch(status, failure(error));
    }
  }

  /** Rows that stay are not touched, so they keep the focus and their list of keys. */
  function showRows(wanted) {
    for (const [ID, { element }] of shown) if (!wanted.includes(ID)) element.remove();
    shown = new Map(wanted.map((ID) => [ID, shown.get(ID) ?? leaseRow(ID, reload)]));
    [...shown.values()].forEach(({ element }, at) => {
      if (!element.parentNode) rows.insertBefore(element, rows.children[at]);
    });
  }
}

async function leasesOfPrefix(prefix) {
  if (!prefix) return { ids: [] };

  const read = (range) => source.readPage(range, SEARCHED_KEYS_MAX, { keys_only: true });
  const whole = async () => [await read(source.rangeOfPrefix(prefix))];
  const pages = await source.readPermitted(prefix, whole, (parts) => Promise.all(parts.map(read)));
  const ids = pages.flatMap(({ pairs }) => pairs.flatMap(({ lease }) => lease ?? []));
  return { ids, isPartial: pages.some(({ more }) => more) };
}

/** Returns the decimal ID for a hexadecimal one, in a list that is empty if the text is no ID. */
function parseId(text) {
  const isId = /^[0-9a-f]{1,16}$/.test(text);
  return isId ? [String(BigInt.asIntN(64, BigInt(`0x${text}`)))] : [];
}

function leaseRow(ID, onChange) {
  let endsAtMs = NaN;
  const bar = h("progress", { value: 0, "aria-hidden": true });
  const remaining = h("span", { role: "timer" });
  const granted = h("span");
  const keys = new KeyList(ID);
  const action = h("span");
  const revoke = changeButton("Revoke", () => revokeLease(ID, onChange));
  if (api.settings.writable) mayRevoke(ID).then((isAllowed) => fill(action, isAllowed && revoke));
  const renewer = h("a", { href: `#/clients?lease=${format.id(ID)}` }, "Who renews it");
  const element = row(
    [h("span.mono", format.id(ID)), !identity.isRestricted && h("div.hint", renewer)],
    h("div.countdown", bar, remaining),
    granted,
    keys.element,
    ...(api.settings.writable ? [action] : []),
  );
  const tick = () => {
    const seconds = (endsAtMs - performance.now()) / 1000;
    bar.value = seconds || 0;
    patch(remaining, format.duration(seconds));
  };
  const update = ({ TTL = 0, grantedTTL }) => {
    endsAtMs = performance.now() + TTL * 1000;
    bar.max = grantedTTL ?? 1;
    patch(granted, format.duration(grantedTTL));
    tick();
  };
  return { element, keys, tick, update };
}
