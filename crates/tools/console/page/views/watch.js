// Changes below a prefix as they happen, the newest first.

import * as api from "../api.js";
import { fromText, label, prefixRange } from "../bytes.js";
import { badge, failure, field, fill, form, h, keyLink, patch, row, table } from "../dom.js";
import * as format from "../format.js";

const ROWS_MAX = 200;
/** Events are drawn in batches, however fast they come. */
const DRAW_MS = 250;
/** Keys and values that may wait for the next batch, in base64. */
const PENDING_BYTES_MAX = 8 << 20;

export function show(root, { signal }) {
  let running;
  let pending = [];
  let pendingBytes = 0;
  let total = 0;

  const prefix = h("input.mono", { placeholder: "all keys", spellcheck: false });
  const from = h("input", { placeholder: "now", inputmode: "numeric", pattern: "\\d{1,18}" });
  const toggle = h("button.primary", "Start");
  const status = h("span", { role: "status" }, "Not started");
  const counter = h("span");
  const events = table("Events", ["Received", "Revision", "Event", "Key", "Value"], []);
  const rows = events.querySelector("tbody");
  const toolbar = h("div.toolbar", field("Prefix", prefix), field("From revision", from), toggle);
  const controls = form(() => (running ? running.abort() : run()), toolbar);
  fill(root, h("div.card.pane.events", controls, events, h("div.footer.spread", status, counter)));

  async function run() {
    running = new AbortController();
    const stop = AbortSignal.any([signal, running.signal]);
    const timer = setInterval(draw, DRAW_MS);
    const range = prefixRange(fromText(prefix.value));
    let next = BigInt(from.value);
    fill(toggle, "Stop");
    prefix.readOnly = from.readOnly = true;
    try {
      // A watch reports an expired token only inside its stream. A read gets it renewed.
      const { header } = await api.range({ key: range.key, count_only: true });
      next ||= BigInt(header.revision) + 1n;
      const request = { ...range, start_revision: String(next), fragment: true };
      for await (const { events = [], created, fragment } of api.watch(request, stop)) {
        if (created) fill(status, badge("Watching", "good"));
        events.forEach(receive);
        // After a fragment, more events of the same revision may follow.
        if (events.length) next = BigInt(events.at(-1).kv.mod_revision) + (fragment ? 0n : 1n);
      }
    } catch (error) {
      fill(status, stop.aborted ? "Stopped" : failure(error));
    }
    clearInterval(timer);
    draw();
    // The next start continues here, so no event is missed.
    from.value = next || "";
    prefix.readOnly = from.readOnly = false;
    fill(toggle, "Start");
    running = undefined;
  }

  function receive(event) {
    total++;
    if (pending.push(event) > ROWS_MAX) pending.shift();
    pendingBytes += event.kv.key.length + (event.kv.value?.length ?? 0);
    if (pendingBytes > PENDING_BYTES_MAX) draw();
  }

  function draw() {
    rows.prepend(...pending.reverse().map(eventRow));
    [pending, pendingBytes] = [[], 0];
    while (rows.children.length > ROWS_MAX) rows.lastChild.remove();
    patch(
      counter,
      format.plural(total, "event"),
      total > ROWS_MAX && `, the last ${ROWS_MAX} shown`,
    );
  }
}

function eventRow({ type, kv }) {
  return row(
    h("span.hint", format.clock(Date.now())),
    kv.mod_revision,
    type === "DELETE" ? badge("Delete", "bad") : badge("Put", "accent"),
    keyLink(atob(kv.key)),
    h("span.mono", label(atob(kv.value ?? ""))),
  );
}
