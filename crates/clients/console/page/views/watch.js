// Changes below a prefix as they happen.
//
// The watch and its events outlive the view: it pauses with the view, and continues at the same
// position. After a reload of the page, it reads the shown events again.

import { fromText, toText } from "../bytes.js";
import { badge, button, failure, field, fill, form, h } from "../dom.js";
import * as source from "../keys/source.js";
import { onRecovery } from "../monitor.js";
import { recall, remember } from "../tab.js";
import { EventTable } from "../watch/events.js";
import { Follower } from "../watch/follower.js";

/** Events are drawn in batches, however fast they come. */
const DRAW_MS = 250;
const DENIAL = { message: "Your roles do not allow reading every key with this prefix." };

let page;

export function show(root, { signal }) {
  page ??= new WatchPage();
  page.show(root, signal);
}

class WatchPage {
  #prefix = h("input.mono", { placeholder: "all keys", spellcheck: false });
  #from = h("input", { placeholder: "now", inputmode: "numeric", pattern: "\\d{1,18}" });
  #toggle = h("button.primary", "Start");
  #offers = h("div");
  #doubt = h("div");
  #status = h("span", { role: "status" }, "Not started");
  #events = new EventTable();
  #element;
  /** A range from the user's roles. It applies until the prefix is edited. */
  #chosen;
  /** The latest watch, and its range. */
  #follower;
  #range;
  /** Stops the watch. Undefined while it is stopped. */
  #running;
  #visit;

  constructor() {
    this.#prefix.oninput = () => this.#choose(undefined);
    const fields = [field("Prefix", this.#prefix), field("From revision", this.#from)];
    const controls = form(
      () => (this.#running ? this.#stop("Stopped") : this.#start()),
      h("div.toolbar", fields, this.#toggle),
    );
    const footer = h("div.footer.spread", this.#status, this.#events.counter);
    const body = [this.#offers, this.#doubt, this.#events.element];
    this.#element = h("div.card.pane.events", controls, body, footer);

    const saved = recall("watch");
    if (!saved) return;
    this.#prefix.value = saved.prefix;
    this.#chosen = this.#range = saved.range;
    this.#follower = new Follower(saved.range, BigInt(saved.revision), true);
    this.#setRunning(new AbortController());
  }

  show(root, signal) {
    this.#visit = signal;
    fill(root, this.#element);
    this.#offerRanges();
    onRecovery(() => this.#offerRanges(), signal);
    if (this.#running) this.#follow();
  }

  async #offerRanges() {
    const granted = await source.permissions();
    const mayReadAll = granted.mayRead(source.rangeOfPrefix(""));
    this.#toggle.disabled = !granted.read.length && !this.#running;
    if (mayReadAll) return fill(this.#offers);

    const choose = (range) => {
      if (this.#running) return;
      this.#choose(range);
      this.#prefix.value = toText(source.prefixOfRange(range) ?? "") || source.describeRange(range);
    };
    const offers = granted.read.map((it) => button(source.describeRange(it), () => choose(it)));
    const text = offers.length ? "You may watch" : "Your roles do not allow watching any keys.";
    fill(this.#offers, h("div.toolbar.offers", h("span.hint", text), offers));
    if (offers.length && !this.#prefix.value) choose(granted.read[0]);
  }

  #choose(range) {
    this.#chosen = range;
    // The position of a stopped watch means nothing for another range.
    if (this.#from.value === String(this.#follower?.revision)) this.#from.value = "";
  }

  #start() {
    const prefix = fromText(this.#prefix.value);
    const range = this.#chosen ?? source.rangeOfPrefix(prefix);
    const revision = BigInt(this.#from.value);
    const isSameRange = range.from === this.#range?.from && range.to === this.#range.to;
    if (!isSameRange || revision !== this.#follower.revision) {
      this.#follower = new Follower(range, revision, false);
      this.#range = range;
      this.#events.clear();
    }

    const doubt = !this.#chosen && source.prefixDoubt(prefix);
    fill(this.#doubt, doubt && h("p.notice", doubt));
    this.#setRunning(new AbortController());
    this.#follow();
  }

  async #follow() {
    const signal = AbortSignal.any([this.#visit, this.#running.signal]);
    const timer = setInterval(() => this.#draw(), DRAW_MS);
    signal.addEventListener("abort", () => clearInterval(timer));
    const listener = {
      onEvent: (event) => this.#events.addEvent(event),
      onGap: (text) => this.#events.addGap(text),
      onConnection: (isConnected) => this.#showConnection(isConnected),
    };

    fill(this.#status, "Connecting…");
    try {
      await this.#follower.run(listener, signal);
    } catch (error) {
      this.#stop(failure(source.isDenied(error) ? DENIAL : error));
    }
  }

  #showConnection(isConnected) {
    if (isConnected) return fill(this.#status, badge("Watching", "good"));

    const { revision } = this.#follower;
    const position = revision > 0n && ` The watch continues at revision ${revision}.`;
    fill(this.#status, badge("Reconnecting", "warn"), position);
  }

  #draw() {
    this.#events.draw();
    const position = String(this.#follower.revision);
    // The next start continues here, so no event is missed.
    this.#from.value = position === "0" ? "" : position;

    const revision = this.#events.firstRevision ?? position;
    const watch = { prefix: this.#prefix.value, range: this.#range, revision };
    remember("watch", this.#running ? watch : null);
  }

  #stop(status) {
    this.#running.abort();
    this.#setRunning(undefined);
    this.#draw();
    fill(this.#status, status);
  }

  #setRunning(running) {
    this.#running = running;
    this.#prefix.readOnly = this.#from.readOnly = Boolean(running);
    fill(this.#toggle, running ? "Stop" : "Start");
  }
}
