// Permissions, and the dialogs that change roles. Each calls `onChange` when it has succeeded.

import * as api from "../api.js";
import { fromText, fullLabel, prefixRange, textLabel } from "../bytes.js";
import { Warning, dialog } from "../dialog.js";
import { badge, field, h } from "../dom.js";
import { prefixDoubt } from "../keys/source.js";

/** @typedef {{ permType?: keyof typeof ACCESS, key?: string, range_end?: string }} Permission */

const ACCESS = { READ: "Read", WRITE: "Write", READWRITE: "Read and write" };
const SCOPES = { prefix: "A prefix", key: "One key", range: "A range", all: "All keys" };

/** @param {Permission} permission */
export function describePermission({ permType = "READ", key = "", range_end }) {
  return h("span", badge(ACCESS[permType]), " ", describeRange(key, range_end));
}

/**
 * @param {string} key
 * @param {string | undefined} end
 */
function describeRange(key, end) {
  const code = (/** @type {string} */ base64) => h("code", fullLabel(atob(base64)));
  if (!end) return ["key ", code(key)];
  if (atob(end) === "\0") return atob(key) <= "\0" ? "all keys" : ["from ", code(key)];
  if (end === prefixRange(atob(key)).range_end) return ["prefix ", code(key)];
  return ["from ", code(key), " to before ", code(end)];
}

/** @param {() => void} onChange */
export function addRole(onChange) {
  const name = h("input", { required: "", autocomplete: "off", spellcheck: false });
  dialog({
    title: "Add a role",
    body: field("Name", name),
    verb: "Add",
    action: () => api.call("auth/role/add", { name: name.value }).then(onChange),
  });
}

/**
 * @param {string} role
 * @param {() => void} onChange
 */
export function deleteRole(role, onChange) {
  dialog({
    title: `Delete the role ${textLabel(role)}?`,
    body: h("p", "Every user who has the role loses its permissions at once."),
    verb: "Delete",
    action: () => api.call("auth/role/delete", { role }).then(onChange),
  });
}

/**
 * @param {string} name The role.
 * @param {() => void} onChange
 */
export function grantPermission(name, onChange) {
  const options = (/** @type {object} */ texts) =>
    Object.entries(texts).map(([value, text]) => h("option", { value }, text));
  const input = () => h("input.mono", { required: "", spellcheck: false });
  const [key, end] = [input(), input()];
  const fields = [field("Key or prefix", key), field("End of the range (not included)", end)];
  const onchange = () => {
    fields[0].hidden = key.disabled = scope.value === "all";
    fields[1].hidden = end.disabled = scope.value !== "range";
  };
  const access = h("select", options(ACCESS));
  const scope = h("select", { onchange }, options(SCOPES));
  const warning = new Warning(() => `${scope.value} ${key.value}`);
  onchange();
  dialog({
    title: `Grant a permission to ${textLabel(name)}`,
    body: [
      field("Access", access),
      field("Applies to", scope),
      fields,
      h("p.hint", "This replaces the role's permission on exactly the same keys, if it has one."),
    ],
    verb: () => warning.verb("Grant"),
    action: async () => {
      if (scope.value === "prefix") await warning.raise(() => prefixDoubt(fromText(key.value)));
      const range = keyRange(scope.value, fromText(key.value), fromText(end.value));
      await api.call("auth/role/grant", { name, perm: { permType: access.value, ...range } });
      onChange();
    },
  });
}

/**
 * @param {string} scope A key of `SCOPES`.
 * @param {string} key
 * @param {string} end
 */
function keyRange(scope, key, end) {
  if (scope === "key") return { key: btoa(key) };
  if (scope !== "range") return prefixRange(scope === "all" ? "" : key);
  if (end <= key) throw new Error("The end of the range must sort after its first key.");
  return { key: btoa(key), range_end: btoa(end) };
}

/**
 * @param {string} role
 * @param {Permission} permission
 * @param {() => void} onChange
 */
export function revokePermission(role, permission, onChange) {
  const { key, range_end } = permission;
  dialog({
    title: `Revoke this permission from ${textLabel(role)}?`,
    body: h("p", describePermission(permission)),
    verb: "Revoke",
    action: () => api.call("auth/role/revoke", { role, key, range_end }).then(onChange),
  });
}
