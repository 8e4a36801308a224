// Changes below a prefix as they happen, the newest first.

import * as api from "../api.js";
import { fromText, label, toText } from "../bytes.js";
import {
  badge,
  button,
  failure,
  field,
  fill,
  form,
  h,
  keyLink,
  patch,
  row,
  table,
} from "../dom.js";
import * as format from "../format.js";
import * as source from "../keys/source.js";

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
  /** A range from the user's roles. It applies until the prefix is edited. */
  let chosen;

  const prefix = h("input.mono", { placeholder: "all keys", spellcheck: false });
  prefix.oninput = () => (chosen = undefined);
  const from = h("input", { placeholder: "now", inputmode: "numeric", pattern: "\\d{1,18}" });
  const toggle = h("button.primary", "Start");
  const status = h("span", { role: "status" }, "Not started");
  const counter = h("span");
  const events = table("Events", ["Received", "Revision", "Event", "Key", "Value"], []);
  const rows = events.querySelector("tbody");
  const toolbar = h("div.toolbar", field("Prefix", prefix), field("From revision", from), toggle);
  const controls = form(() => (running ? running.abort() : run()), toolbar);
  const footer = h("div.footer.spread", status, counter);
  fill(root, h("div.card.pane.events", controls, events, footer));
  source.permissions().then(offerRanges);

  function offerRanges(granted) {
    if (granted.mayRead(source.rangeOfPrefix(""))) return;
    const choose = (range) => {
      if (running) return;
      chosen = range;
      prefix.value = toText(source.prefixOfRange(range) ?? "") || source.describeRange(range);
    };
    const offers = granted.read.map((it) => button(source.describeRange(it), () => choose(it)));
    const text = offers.length ? "You may watch" : "Your roles do not allow watching any keys.";
    controls.after(h("div.toolbar.offers", h("span.hint", text), offers));
    toggle.disabled = !offers.length;
    if (offers.length && !prefix.value) choose(granted.read[0]);
  }

  async function run() {
    running = new AbortController();
    const stop = AbortSignal.any([signal, running.signal]);
    const timer = setInterval(draw, DRAW_MS);
    const range = source.encodeRange(chosen ?? source.rangeOfPrefix(fromText(prefix.value)));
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
      const denial = { message: "Your roles do not allow reading every key with this prefix." };
      fill(status, stop.aborted ? "Stopped" : failure(source.isDenied(error) ? denial : error));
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
