// The dialogs that change limits. Each calls `onChange` when it has succeeded.

import * as api from "../api.js";
import { fromText, label, prefixRange } from "../bytes.js";
import { Warning, dialog } from "../dialog.js";
import { field, h } from "../dom.js";
import * as format from "../format.js";
import { isAuthDisabled } from "../identity.js";
import { Conflict, put, remove } from "../keys/change.js";
import { prefixDoubt } from "../keys/source.js";
import { PREFIX, RESOURCES, describe, parseLimit } from "./limit.js";

/** @typedef {import("./limit.js").Limit} Limit */

/** @param {() => void} onChange */
export function addLimit(onChange) {
  const kind = h("select", h("option", "prefix"), h("option", "user"));
  const name = h("input.mono", { required: "", spellcheck: false });
  const amounts = amountFields({});
  const subject = () => `${kind.value}/${fromText(name.value)}`;
  const warning = new Warning(subject);

  const action = async () => {
    const value = amounts.read();
    const check = kind.value === "user" ? userWarning : prefixWarning;
    await warning.raise(() => check(fromText(name.value)));

    await put({ key: PREFIX + subject(), mod_revision: "0" }, value).catch((error) => {
      if (!(error instanceof Conflict)) throw error;
      throw new Error("This user or prefix already has a limit. Edit that one.");
    });
    onChange();
  };
  dialog({
    title: "Add a limit",
    body: [field("Kind", kind), field("Prefix or user name", name), amounts.fields],
    verb: () => warning.verb("Save"),
    action,
  });
}

/**
 * After a conflict, the next submit overwrites the other change.
 * @param {Limit} limit
 * @param {() => void} onChange
 */
export function editLimit(limit, onChange) {
  const amounts = amountFields(limit.amounts ?? {});
  /** @type {import("../keys/change.js").SeenKey} */
  let seen = limit;

  const action = async () => {
    await put(seen, amounts.read()).catch((error) => {
      if (!(error instanceof Conflict)) throw error;
      seen = error.current ?? { key: limit.key, mod_revision: "0" };
      throw conflictError(error);
    });
    onChange();
  };
  dialog({
    title: `Edit the limit of ${describe(limit.subject)}`,
    body: amounts.fields,
    verb: () => (seen === limit ? "Save" : "Overwrite"),
    action,
  });
}

/**
 * @param {Limit} limit
 * @param {() => void} onChange
 */
export function removeLimit(limit, onChange) {
  const action = async () => {
    await remove(limit).catch((error) => {
      throw error instanceof Conflict ? conflictError(error) : error;
    });
    onChange();
  };
  dialog({
    title: `Remove the limit of ${describe(limit.subject)}?`,
    body: h("p", "Its requests are then unlimited, unless another limit applies to them."),
    verb: "Remove",
    action,
  });
}

/** @param {Conflict} conflict */
function conflictError({ current }) {
  const amounts = current && parseLimit(current).amounts;
  const texts = RESOURCES.flatMap(({ name, title, show }) =>
    amounts?.[name] ? [`${title} ${show(amounts[name])}`] : [],
  );
  const state = texts.length ? `It is: ${texts.join("; ")}.` : "It limits nothing.";
  return new Error(`The limit has changed since you loaded it, so nothing was written. ${state}`);
}

/**
 * A limit may precede its user or its keys, so these checks only warn.
 * @param {string} name
 */
async function userWarning(name) {
  const { users = [] } = await api.call("auth/user/list");
  if (!users.map(fromText).includes(name)) {
    return `The user ${label(name)} does not exist, so this would limit nothing.`;
  }
  return (await isAuthDisabled()) ? "Authentication is off, so this would limit nothing." : "";
}

/** @param {string} prefix */
async function prefixWarning(prefix) {
  const { count } = await api.range({ ...prefixRange(prefix), count_only: true });
  if (count) return "";
  return prefixDoubt(prefix) || `No key starts with ${label(prefix)}. Check the spelling.`;
}

/** @param {Record<string, number>} amounts */
function amountFields(amounts) {
  const inputs = RESOURCES.map(({ name, example, isSize }) => {
    const amount = amounts[name];
    const value = amount ? (isSize ? format.exactSize(amount) : format.count(amount)) : "";
    return h("input", { value, placeholder: `Unlimited; for example ${example}` });
  });
  const fields = RESOURCES.map(({ title, showUsage }, at) =>
    field(showUsage ? title : `${title} per second`, inputs[at]),
  );
  return { fields, read: () => encodeAmounts(inputs.map((input) => input.value.trim())) };
}

/**
 * Returns the value of a limit's key. Accepts the amounts in the form that the page shows them in.
 * @param {string[]} texts What was typed for each of `RESOURCES`.
 */
function encodeAmounts(texts) {
  const entries = RESOURCES.flatMap(({ name, title, example, isSize, showUsage }, at) => {
    if (!texts[at]) return [];

    const text = showUsage ? texts[at] : texts[at].replace(/\/s$/, "");
    const amount = isSize || /^[\d,]+$/.test(text) ? format.parseSize(text) : NaN;
    if (Number.isSafeInteger(amount) && amount > 0) return [[name, amount]];
    throw new Error(`${title} needs an amount of at least 1, such as ${example}.`);
  });
  if (!entries.length) throw new Error("Enter at least one amount.");
  return JSON.stringify(Object.fromEntries(entries));
}
