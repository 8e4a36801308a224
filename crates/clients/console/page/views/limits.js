// The limits of users and prefixes, with their usage on the polled member.
//
// The limits and their usage follow the monitor's polls. Reading the users and the state of
// authentication writes Raft entries, so that happens only when the limits have changed or on
// request.

import * as api from "../api.js";
import { fromText, prefixRange, toText } from "../bytes.js";
import {
  badge,
  button,
  card,
  changeButton,
  empty,
  failure,
  fill,
  h,
  patch,
  records,
} from "../dom.js";
import * as format from "../format.js";
import { isAuthDisabled } from "../identity.js";
import { prefixDoubt } from "../keys/source.js";
import { addLimit, editLimit, removeLimit } from "../limits/edit.js";
import { PREFIX, RESOURCES, describe, parseLimit, splitSubject } from "../limits/limit.js";
import { onRecovery, state, subscribe } from "../monitor.js";

/**
 * @typedef {import("../limits/limit.js").Limit} Limit
 * @typedef {{ isDisabled: boolean, users?: string[] }} Authentication
 */

/** A cluster has at most this many limits. */
const LIMITS_MAX = 1024;
const NOTE =
  "Operations and bandwidth are limited per member, which counts their rejections but not their " +
  "usage. Rejections are this member's.";
const NOT_ENFORCED = "This member runs etcd, which stores limits but does not enforce them.";
const AUTH_DISABLED =
  "Authentication is off, so the limits of users are not enforced, and any client can " +
  "change limits.";

/**
 * @param {HTMLElement} root
 * @param {{ signal: AbortSignal }} visit
 */
export function show(root, { signal }) {
  const list = h("div.stack", empty("Loading…"));
  /** @type {Authentication} */
  let authentication = { isDisabled: false };
  /** The keys and revisions of the shown limits, which their buttons act on. */
  let shown = "";
  let latest = 0;
  let running = 0;

  /** @param {boolean} isRequested */
  async function refresh(isRequested) {
    if (running && !isRequested) return;
    const ticket = ++latest;
    running++;
    try {
      const limits = await readLimits();
      const revisions = JSON.stringify(limits.map((it) => [it.key, it.mod_revision]));
      const hasChanged = revisions !== shown;
      if (hasChanged || isRequested) authentication = await readAuthentication();
      if (ticket !== latest) return;

      // A patch keeps the old listeners, so it is right only for the same limits.
      (hasChanged ? fill : patch)(list, content(limits, authentication, changed));
      shown = revisions;
    } catch (/** @type {any} */ error) {
      if (ticket !== latest) return;
      patch(list, explain(error));
      shown = "";
    } finally {
      running--;
    }
  }

  // The button that opened the dialog is replaced, and cannot take the focus back.
  const changed = () => void refresh(true).then(() => reload.focus());
  const reload = button("Reload", () => refresh(true));
  const add = api.settings.writable && changeButton("Add limit", () => addLimit(changed));
  fill(root, h("div.actions", reload, add), list);

  refresh(true);
  subscribe(() => refresh(false), signal);
  onRecovery(() => refresh(true), signal);
}

/** @returns {Promise<Limit[]>} */
async function readLimits() {
  const { kvs = [] } = await api.range({ ...prefixRange(PREFIX), limit: LIMITS_MAX });
  return kvs.map((/** @type {any} */ pair) =>
    parseLimit({ ...pair, key: atob(pair.key), value: atob(pair.value ?? "") }),
  );
}

/** @returns {Promise<Authentication>} Has no users if they cannot be read, as without a quorum. */
async function readAuthentication() {
  const options = { timeoutMs: api.SHORT_TIMEOUT_MS };
  const listing = api.call("auth/user/list", {}, options).catch(() => undefined);
  const [isDisabled, list] = await Promise.all([isAuthDisabled(), listing]);
  return { isDisabled, users: list && (list.users ?? []).map(fromText) };
}

/** @param {Error & { code?: number }} error */
function explain(error) {
  if (error.code !== api.Code.PERMISSION_DENIED) return failure(error);
  return h("div.card", empty("Only users with the role root may manage limits."));
}

/**
 * @param {Limit[]} limits
 * @param {Authentication} authentication
 * @param {() => void} onChange
 */
function content(limits, authentication, onChange) {
  const { writable } = api.settings;
  const rows = limits.map((limit) => {
    const actions = h(
      "div.actions",
      limit.amounts && changeButton("Edit", () => editLimit(limit, onChange)),
      changeButton("Remove", () => removeLimit(limit, onChange)),
    );
    return [...cells(limit, authentication), ...(writable ? [actions] : [])];
  });
  const headings = ["Applies to", ...RESOURCES.map(({ title }) => title), "Rejected"];
  const table = records("Limits", writable ? [...headings, "Actions"] : headings, rows);
  const none = empty("There are none. A limit keeps one user or prefix from filling the cluster.");

  const isEtcd = state.metrics?.hasMember && isNaN(state.metrics.value("quoin_build_info"));
  const notice = isEtcd ? NOT_ENFORCED : authentication.isDisabled && AUTH_DISABLED;
  return [
    h("div.stack", notice && h("p.notice", notice)),
    card("Limits of users and prefixes", rows.length ? [table, h("div.footer", NOTE)] : none),
  ];
}

/**
 * @param {Limit} limit
 * @param {Authentication} authentication
 */
function cells({ subject, amounts }, authentication) {
  const name = h("strong.mono", describe(subject));
  if (!amounts) return [name, badge("Malformed, and ignored", "bad"), "", "", "", ""];

  // The member escapes the subject once as a Go string, and once as a label.
  const escaped = JSON.stringify(toText(subject.replace("/", " ")) ?? "").slice(1, -1);
  const labels = `subject=${JSON.stringify(escaped)}`;
  const usage = RESOURCES.map(({ name, title, show, showUsage }) => {
    const max = amounts[name];
    if (!max) return h("span.hint", "Unlimited");

    const value = state.metrics?.value("quoin_limit_used", `resource="${name}",${labels}`) ?? NaN;
    if (!showUsage || isNaN(value)) return show(max);
    const bar = h("progress", { value, max, "aria-label": `${title} in use` });
    return h("div.usage", `${showUsage(value)} of ${show(max)}`, bar);
  });

  const flaw = flawOf(subject, authentication);
  return [[name, flaw && h("div", badge(flaw, "warn"))], ...usage, rejections(labels)];
}

/**
 * Returns why a limit may have no effect, or "".
 * @param {string} subject
 * @param {Authentication} authentication
 */
function flawOf(subject, { isDisabled, users }) {
  const { kind, name } = splitSubject(subject);
  if (kind === "prefix") return prefixDoubt(name) && "Check the prefix";
  if (users && !users.includes(name)) return "No such user";
  return isDisabled ? "Not enforced" : "";
}

/** @param {string} labels */
function rejections(labels) {
  const name = "quoin_limit_refused_total";
  const { metrics, earlierMetrics } = state;
  const total = metrics?.value(name, labels) ?? NaN;
  if (!total) return format.count(total);

  const rate = earlierMetrics && metrics?.rate(earlierMetrics, name, `reason="rate",${labels}`);
  const current = rate ? h("div.hint", `${format.rate(rate)} over the rate`) : "";
  return [badge(format.count(total), "warn"), current];
}
