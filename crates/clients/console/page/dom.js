// Building elements, and the few components that all views share.
//
// Strings only ever become text nodes or attribute values. The content security policy makes the
// browser refuse `innerHTML`, so this is the only way to put data on the page.

import { address } from "./address.js";
import { Code, member } from "./api.js";
import { label } from "./bytes.js";

/** Buttons whose text starts like this get the class `danger`. */
const DESTRUCTIVE = /^(Delete|Discard|Overwrite|Remove|Revoke)\b/;

/** `h("a.big", { href, onclick }, "text", child)`; the attributes may be left out. */
export function h(selector, ...rest) {
  return build("http://www.w3.org/1999/xhtml", selector, rest);
}

export function svg(selector, ...rest) {
  return build("http://www.w3.org/2000/svg", selector, rest);
}

function build(namespace, selector, rest) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElementNS(namespace, tag);
  if (classes.length) element.classList.add(...classes);
  const attributes = rest[0]?.constructor === Object ? rest.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value !== undefined) element.setAttribute(name, value);
  }
  return fill(element, rest);
}

/** Replaces the children of an element. Lists are flattened; false and null are left out. */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child || child === 0));
  return element;
}

/**
 * Like `fill`, but keeps the nodes that are unchanged, so that a refresh takes neither the focus,
 * the selection nor a screen reader's position away. Event listeners are not updated.
 */
export function patch(element, ...children) {
  const wanted = [...h("div", children).childNodes];
  wanted.forEach((node, at) => {
    const old = element.childNodes[at];
    if (!old) element.append(node);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) patch(old, [...node.childNodes]);
    else old.replaceWith(node);
  });
  while (element.childNodes.length > wanted.length) element.lastChild.remove();
}

const newestLoad = new WeakMap();

/** Fills an element with what `make` resolves to, or with its error. The latest call wins. */
export async function load(element, make) {
  const ticket = Symbol();
  newestLoad.set(element, ticket);
  element.ariaBusy = "true";
  const content = await make().catch(failure);
  if (newestLoad.get(element) !== ticket) return;
  element.ariaBusy = null;
  fill(element, content);
}

export const failure = (error) =>
  h(`p.notice.bad${error.needsSignIn ? ".signed-out" : ""}`, { role: "alert" }, explain(error));

/** Rewords the errors that are about the user or the cluster, not about the request. */
export function explain({ message, code, isChange, needsSignIn }) {
  if (needsSignIn) return "The cluster rejected the request, because you must sign in again.";
  if (message === "etcdserver: permission denied") {
    return "Your roles do not allow this (permission denied).";
  }
  const isTimeout =
    code === Code.DEADLINE_EXCEEDED || message.startsWith("etcdserver: request timed out");
  if (message === "etcdserver: no leader" || (isTimeout && !isChange && member.isLeaderless)) {
    return "The member cannot do this until it has a leader. See the overview.";
  }
  const text = isTimeout
    ? "The request timed out."
    : message.replace(/^etcdserver: (.)/, (_, first) => first.toUpperCase());
  if (!isChange || !(isTimeout || code === Code.UNAVAILABLE)) return text;
  return `${text.replace(/\.$/, "")}. The change may still have been made.`;
}

export const isDestructive = (text) => DESTRUCTIVE.test(text);
const tone = (text) => (isDestructive(text) ? ".danger" : "");

export const empty = (...text) => h("p.empty", text);
export const button = (text, onclick) =>
  h(`button${tone(text)}`, { type: "button", onclick }, text);
export const field = (name, control) => h("label", name, control);
export const card = (title, ...body) => h("section.card", h("h2", title), body);

/** A button that leads to a change. It is hidden while the member cannot write. */
export function changeButton(text, onclick) {
  const element = button(text, onclick);
  element.classList.add("change");
  return element;
}

/** Splits a command so that lines break between its words, and not at the hyphens of a flag. */
export const words = (command) =>
  command.split(/( +)/).map((part) => (part.trim() ? h("span.word", part) : part));

/** The tone is "good", "warn", "bad", "accent" or "plain". */
export const badge = (text, tone = "plain") => h(`span.badge.${tone}`, text);

export function form(onSubmit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    onSubmit();
  };
  return h("form", { onsubmit }, children);
}

export function facts(values) {
  const pairs = Object.entries(values);
  return h(
    "dl.facts",
    pairs.map(([name, value]) => h("div", h("dt", name), h("dd", value))),
  );
}

export const row = (...cells) =>
  h(
    "tr",
    cells.map((cell) => h("td", cell)),
  );

export function table(name, headings, rows) {
  const head = h(
    "thead",
    h(
      "tr",
      headings.map((text) => h("th", { scope: "col" }, text)),
    ),
  );
  return scrolling(name, h("table", { "aria-label": name }, head, h("tbody", rows)));
}

/** A table whose rows are lists of cells. At phone width, each row becomes a labeled block. */
export function records(name, headings, rows) {
  const cell = (content, at) => h("td", { "data-label": headings[at] }, h("div", content));
  const labeled = rows.map((cells) => h("tr", cells.map(cell)));
  const element = table(name, headings, labeled);
  element.classList.add("records");
  return element;
}

/** An area that can be scrolled with the keyboard. */
export function scrolling(name, content) {
  return h("div.scrolling", { tabindex: 0, role: "group", "aria-label": name }, content);
}

/** Buttons of which one is pressed; at first the first one. */
export function choices(name, options, onChoice) {
  const choose = (chosen) => {
    buttons.forEach((each, at) => (each.ariaPressed = options[at] === chosen));
    onChoice(chosen);
  };
  const buttons = options.map((option) => button(option, () => choose(option)));
  choose(options[0]);
  return h("div.choices", { role: "group", "aria-label": name }, buttons);
}

export const keyAddress = (key) => address("keys", "key", key);

export const keyLink = (key) => h("a.mono", { href: keyAddress(key) }, label(key));
