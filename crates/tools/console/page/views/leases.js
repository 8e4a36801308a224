// The leases, each with a countdown.
//
// The API gives the time of one lease for each call, so only one page of them is asked for. Between
// two refreshes the countdown runs on the browser's clock.

import * as api from "../api.js";
import { button, dialog, failure, fill, h, keyLink, load, patch, row, table } from "../dom.js";
import * as format from "../format.js";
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
  let shown = new Map();

  const name = "Find a lease by ID";
  const value = params.get("id") ?? "";
  const search = h("input", { type: "search", "aria-label": name, placeholder: name, value });
  search.oninput = () => turnTo(0);
  const toolbar = h(
    "div.toolbar",
    search,
    button("Reload", reload),
    button("Previous", () => turnTo(page - 1)),
    button("Next", () => turnTo(page + 1)),
  );
  const headings = ["ID", "Remaining", "Granted", "Keys"];
  const list = table("Leases", api.settings.writable ? [...headings, "Action"] : headings, []);
  const rows = list.querySelector("tbody");
  const status = h("div.footer", "Loading…");
  fill(root, h("div.card.pane.leases", toolbar, list, status));
  repeat(() => (ids.length > POLLED_IDS_MAX ? turnTo(page) : reload()), REFRESH_MS, signal);
  repeat(() => shown.forEach((lease) => lease.tick()), TICK_MS, signal);

  async function reload() {
    try {
      const { leases = [] } = await api.call("lease/leases");
      ids = leases.map(({ ID }) => ID).sort();
      await turnTo(page);
    } catch (error) {
      patch(status, failure(error));
    }
  }

  async function turnTo(wanted) {
    // etcdctl pads IDs with zeros.
    const query = search.value.trim().toLowerCase().replace(/^0+/, "");
    const found = query ? ids.filter((ID) => format.id(ID).includes(query)) : ids;
    const pages = Math.ceil(found.length / PAGE_LEASES) || 1;
    page = Math.max(0, Math.min(wanted, pages - 1));
    const onPage = found.slice(page * PAGE_LEASES, (page + 1) * PAGE_LEASES);
    showRows(onPage);
    try {
      const times = await api.callEach(
        "lease/timetolive",
        onPage.map((ID) => ({ ID })),
        signal,
      );
      times.forEach((time, at) => shown.get(onPage[at])?.update(time));
      patch(status, `${format.plural(found.length, "lease")}, page ${page + 1} of ${pages}`);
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

function leaseRow(ID, onChange) {
  let endsAtMs = NaN;
  const bar = h("progress", { value: 0, "aria-hidden": true });
  const remaining = h("span", { role: "timer" });
  const granted = h("span");
  const keys = h("div");
  const ontoggle = ({ target }) => target.open && load(keys, () => attachedKeys(ID));
  const element = row(
    h("span.mono", format.id(ID)),
    h("div.countdown", bar, remaining),
    granted,
    h("details", { ontoggle }, h("summary", "Show keys"), keys),
    ...(api.settings.writable ? [button("Revoke", () => revokeLease(ID, onChange))] : []),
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

async function attachedKeys(ID) {
  const { keys = [] } = await api.call("lease/timetolive", { ID, keys: true });
  const links = keys.slice(0, KEYS_SHOWN_MAX).map((key) => h("div", keyLink(atob(key))));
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
