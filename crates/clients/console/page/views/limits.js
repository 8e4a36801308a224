// The limits of users and prefixes, with their usage on the polled member.
//
// A limit is a key; see docs/reference/limits.md. Every change is a transaction on the revision
// that the page has shown, so it never overwrites another client's change.

import * as api from "../api.js";
import { fromText, label, prefixRange, toText } from "../bytes.js";
import {
  badge,
  button,
  card,
  changeButton,
  dialog,
  empty,
  field,
  fill,
  h,
  load,
  records,
} from "../dom.js";
import * as format from "../format.js";
import { Metrics } from "../prometheus.js";

/**
 * `subject` is the key without `PREFIX`. `amounts` is undefined if members ignore the key.
 * @typedef {{ subject: string, amounts?: Record<string, number>, revision: string }} Limit
 */

const PREFIX = "__quoin/limits/";
/** A cluster has at most this many limits. */
const LIMITS_MAX = 1024;
const SUBJECT = /^(?:user\/.+|prefix\/.*)$/s;
const RESOURCES = [
  { name: "bytes", title: "Size", example: "100MB", show: format.size, isSize: true },
  { name: "keys", title: "Keys", example: "50000", show: format.count, isSize: false },
  { name: "rate", title: "Operations", example: "500", show: format.rate, isSize: false },
  { name: "bandwidth", title: "Bandwidth", example: "5MB", show: format.bandwidth, isSize: true },
];
const NOTE = "Operations and bandwidth are limited per member. Rejections are this member's.";
const NOT_ENFORCED = "This member runs etcd, which stores limits but does not enforce them.";

/** @param {HTMLElement} root */
export function show(root) {
  const list = h("div.stack", empty("Loading…"));
  const reload = () => load(list, () => content(changed, reload).catch(explain));
  // The button that opened the dialog is replaced, and cannot take the focus back.
  const changed = () => reload().then(() => list.querySelector("button")?.focus());
  fill(root, list);
  reload();
}

/** @param {Error & { code?: number }} error */
function explain(error) {
  if (error.code !== api.Code.PERMISSION_DENIED) throw error;
  return h("div.card", empty("Only users with the role root may manage limits."));
}

/**
 * @param {() => void} onChange
 * @param {() => void} onReload
 */
async function content(onChange, onReload) {
  const [{ kvs = [] }, page] = await Promise.all([
    api.range({ ...prefixRange(PREFIX), limit: LIMITS_MAX }),
    api.metrics().catch(() => ({ page: "", time: 0 })),
  ]);
  const metrics = new Metrics(page);
  const { writable } = api.settings;
  const rows = kvs.map(parse).map((/** @type {Limit} */ limit) => {
    const actions = h(
      "div.actions",
      limit.amounts && changeButton("Edit", () => edit(limit, onChange)),
      changeButton("Remove", () => remove(limit, onChange)),
    );
    return [...cells(limit, metrics), ...(writable ? [actions] : [])];
  });
  const headings = ["Applies to", ...RESOURCES.map(({ title }) => title), "Rejected"];
  const table = records("Limits", writable ? [...headings, "Actions"] : headings, rows);
  const add = writable && changeButton("Add limit", () => edit(undefined, onChange));
  const none = empty("There are none. A limit keeps one user or prefix from filling the cluster.");
  return [
    h("div.actions", button("Reload", onReload), add),
    metrics.hasMember && isNaN(metrics.value("quoin_build_info")) && h("p.notice", NOT_ENFORCED),
    card("Limits of users and prefixes", rows.length ? [table, h("div.footer", NOTE)] : none),
  ];
}

/**
 * @param {{ key: string, value?: string, mod_revision: string }} pair
 * @returns {Limit}
 */
function parse({ key, value = "", mod_revision }) {
  const limit = { subject: atob(key).slice(PREFIX.length), revision: mod_revision };
  try {
    const amounts = JSON.parse(atob(value));
    const isValid = Object.entries(amounts).every(
      ([name, amount]) =>
        RESOURCES.some((resource) => resource.name === name) &&
        (amount === null || (Number.isInteger(amount) && amount > 0)),
    );
    const isObject = amounts.constructor === Object;
    return isObject && isValid && SUBJECT.test(limit.subject) ? { ...limit, amounts } : limit;
  } catch {
    return limit;
  }
}

/** @param {string} subject Such as `prefix//a/`, which becomes `prefix /a/`. */
const describe = (subject) => label(subject.replace("/", " "));

/**
 * @param {Limit} limit
 * @param {Metrics} metrics
 */
function cells({ subject, amounts }, metrics) {
  const title = h("strong.mono", describe(subject));
  if (!amounts) return [title, badge("Malformed, and ignored", "bad"), "", "", "", ""];
  // The member escapes the subject once as a Go string, and once as a label.
  const escaped = JSON.stringify(toText(subject.replace("/", " ")) ?? "").slice(1, -1);
  const labels = `subject=${JSON.stringify(escaped)}`;
  const usage = RESOURCES.map(({ name, title, show }) => {
    const max = amounts[name];
    if (!max) return h("span.hint", "Unlimited");
    const value = metrics.value("quoin_limit_used", `resource="${name}",${labels}`);
    if (isNaN(value)) return show(max);
    const bar = h("progress", { value, max, "aria-label": `${title} in use` });
    return h("div.usage", `${show(value)} of ${show(max)}`, bar);
  });
  const rejected = metrics.value("quoin_limit_refused_total", labels);
  const count = format.count(rejected);
  return [title, ...usage, rejected ? badge(count, "warn") : count];
}

/**
 * @param {Limit | undefined} limit Undefined to add one.
 * @param {() => void} onChange
 */
function edit(limit, onChange) {
  const kind = h("select", h("option", "prefix"), h("option", "user"));
  const name = h("input.mono", { required: "", spellcheck: false });
  const inputs = RESOURCES.map(({ name, example, isSize }) => {
    const amount = limit?.amounts?.[name];
    const value = amount ? (isSize ? format.exactSize(amount) : amount) : "";
    return h("input", { value, placeholder: `Unlimited; for example ${example}` });
  });
  const labels = ["Size", "Keys", "Operations per second", "Bandwidth per second"];
  dialog({
    title: limit ? `Edit the limit of ${describe(limit.subject)}` : "Add a limit",
    body: [
      !limit && [field("Kind", kind), field("Prefix or user name", name)],
      inputs.map((input, at) => field(labels[at], input)),
    ],
    verb: "Save",
    action: async () => {
      const value = btoa(JSON.stringify(readAmounts(inputs.map((input) => input.value.trim()))));
      const seen = limit ?? { subject: `${kind.value}/${fromText(name.value)}`, revision: "0" };
      await change(seen, (key) => ({ request_put: { key, value } }));
      onChange();
    },
  });
}

/** @param {string[]} texts What was typed for each of `RESOURCES`. */
function readAmounts(texts) {
  const entries = RESOURCES.flatMap(({ name, title, example, isSize }, at) => {
    if (!texts[at]) return [];
    const amount = isSize || /^\d+$/.test(texts[at]) ? format.parseSize(texts[at]) : NaN;
    if (Number.isSafeInteger(amount) && amount > 0) return [[name, amount]];
    throw new Error(`${title} needs an amount of at least 1, such as ${example}.`);
  });
  if (!entries.length) throw new Error("Enter at least one amount.");
  return Object.fromEntries(entries);
}

/**
 * @param {Limit} limit
 * @param {() => void} onChange
 */
function remove(limit, onChange) {
  dialog({
    title: `Remove the limit of ${describe(limit.subject)}?`,
    body: h("p", "Its requests are then unlimited, unless another limit applies to them."),
    verb: "Remove",
    action: () => change(limit, (key) => ({ request_delete_range: { key } })).then(onChange),
  });
}

/**
 * @param {Limit} limit
 * @param {(key: string) => object} operation
 */
async function change({ subject, revision }, operation) {
  const key = btoa(PREFIX + subject);
  const compare = [{ key, target: "MOD", result: "EQUAL", mod_revision: revision }];
  const { succeeded } = await api.call("kv/txn", { compare, success: [operation(key)] });
  if (succeeded) return;
  if (revision === "0") throw new Error("This user or prefix already has a limit. Edit that one.");
  throw new Error("The limit has changed since you loaded it. Nothing was written; press Reload.");
}
