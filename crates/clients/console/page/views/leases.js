// The leases, each with a countdown.
//
// The API gives the time of one lease for each call, so only one page of them is asked for. Between
// two refreshes the countdown runs on the browser's clock.

import * as api from "../api.js";
import {
  button,
  changeButton,
  dialog,
  failure,
  fill,
  h,
  keyLink,
  load,
  patch,
  row,
  table,
} from "../dom.js";
import * as format from "../format.js";
import * as source from "../keys/source.js";
import { repeat } from "../monitor.js";

const PAGE_LEASES = 25;
const KEYS_SHOWN_MAX = 20;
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

  const name = "Find a lease by ID";
  const value = params.get("id") ?? "";
  const search = h("input", { type: "search", "aria-label": name, placeholder: name, value });
  search.oninput = () => turnTo(0);
  const previous = button("Previous", () => turnTo(page - 1));
  const next = button("Next", () => turnTo(page + 1));
  previous.disabled = next.disabled = true;
  const toolbar = h("div.toolbar", search, button("Reload", reload), previous, next);
  const headings = ["ID", "Remaining", "Granted", "Keys"];
  const list = table("Leases", api.settings.writable ? [...headings, "Action"] : headings, []);
  const rows = list.querySelector("tbody");
  const status = h("div.footer", "Loading…");
  fill(root, h("div.card.pane.leases", toolbar, list, status));
  const refresh = () => (mayList && ids.length <= POLLED_IDS_MAX ? reload() : turnTo(page));
  repeat(refresh, REFRESH_MS, signal);
  repeat(() => shown.forEach((lease) => lease.tick()), TICK_MS, signal);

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
    // etcdctl pads IDs with zeros.
    const query = search.value.trim().toLowerCase().replace(/^0+/, "");
    const matches = (ID) => format.id(ID).includes(query);
    const found = mayList ? (query ? ids.filter(matches) : ids) : parseId(query);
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
      if (mayList) {
        patch(status, `${format.plural(found.length, "lease")}, page ${page + 1} of ${pages}`);
      } else {
        if (Number(times[0]?.TTL) < 0) showRows([]);
        patch(status, "Your roles do not allow listing all leases. Enter the full ID of one.");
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
  const keys = h("div");
  const action = h("span");
  const revoke = changeButton("Revoke", () => revokeLease(ID, onChange));
  if (api.settings.writable) mayRevoke(ID).then((isAllowed) => fill(action, isAllowed && revoke));
  const ontoggle = ({ target }) => target.open && load(keys, () => attachedKeys(ID));
  const element = row(
    h("span.mono", format.id(ID)),
    h("div.countdown", bar, remaining),
    granted,
    h("details", { ontoggle }, h("summary", "Show keys"), keys),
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
  return { element, tick, update };
}

/** Revoking needs write permission on every attached key. */
async function mayRevoke(ID) {
  const granted = await source.permissions();
  if (!granted.isRestricted) return true;
  const keys = await readKeys(ID).catch(() => undefined);
  return keys?.every((key) => granted.mayChange(source.rangeOfKey(key)));
}

/** Returns the attached keys, or undefined if the user may not read all of them. */
async function readKeys(ID) {
  try {
    const { keys = [] } = await api.call("lease/timetolive", { ID, keys: true });
    return keys.map((key) => atob(key));
  } catch (error) {
    if (!source.isDenied(error)) throw error;
  }
}

async function attachedKeys(ID) {
  const keys = await readKeys(ID);
  if (!keys) return h("div.hint", "Your roles do not allow reading all of its keys.");
  const links = keys.slice(0, KEYS_SHOWN_MAX).map((key) => h("div", keyLink(key)));
  return [links, h("div.hint", `${format.plural(keys.length, "key")} in all`)];
}

function revokeLease(ID, onChange) {
  dialog({
    title: `Revoke lease ${format.id(ID)}?`,
    body: h("p", "All keys that are attached to it are deleted."),
    verb: "Revoke",
    action: () => api.call("lease/revoke", { ID }).then(onChange),
  });
}
