// The dialogs that change users. Each calls `onChange` when it has succeeded.
//
// Invariant: no dialog removes the current user or the user root, or takes the root role from them.

import * as api from "../api.js";
import { textLabel } from "../bytes.js";
import { dialog } from "../dialog.js";
import { field, h } from "../dom.js";

const NO_PASSWORD =
  "This user was added without a password, and cannot get one. Delete the user, and add it again.";
const UNCHECKED =
  "Authentication is off, so the new password cannot be tested. It has no effect for a user who " +
  "was added without one.";
const UNKNOWN_USER = "If your certificate or token names this user, you lose your own access.";

/** @param {string} name A user who must be able to undo any change. */
export const isProtected = (name) => name === "root" || name === api.userName();

/** @param {() => void} onChange */
export function addUser(onChange) {
  const name = h("input", { required: "", autocomplete: "off", spellcheck: false });
  const password = passwordFields();
  const onchange = () => (password.fields.disabled = hasNoPassword.checked);
  const hasNoPassword = h("input", { type: "checkbox", onchange });
  dialog({
    title: "Add a user",
    body: [
      field("Name", name),
      password.fields,
      h("label.check", hasNoPassword, "No password: the user has a client certificate"),
    ],
    verb: "Add",
    action: async () => {
      const login = hasNoPassword.checked
        ? { options: { no_password: true } }
        : { password: password.read() };
      await api.call("auth/user/add", { name: name.value, ...login });
      onChange();
    },
  });
}

/**
 * @param {string} name
 * @param {boolean} isAuthDisabled
 * @param {() => void} onChange
 */
export function changePassword(name, isAuthDisabled, onChange) {
  const password = passwordFields();
  dialog({
    title: `Change the password of ${textLabel(name)}`,
    body: [
      h("p", "Clients that use the old password can no longer sign in."),
      isAuthDisabled && h("p.notice", UNCHECKED),
      password.fields,
    ],
    verb: "Change password",
    action: async () => {
      await api.call("auth/user/changepw", { name, password: password.read() });
      if (name !== api.userName()) return testPassword(name, password.read()).then(onChange);
      // The change has revoked this tab's token. If signing in fails, the page asks for a password.
      await api.signIn(name, password.read()).finally(() => location.reload());
    },
  });
}

/**
 * etcd accepts a new password for a user without one, and ignores it. Only a login tells.
 * @param {string} name
 * @param {string} password
 */
async function testPassword(name, password) {
  const options = { timeoutMs: api.SHORT_TIMEOUT_MS };
  await api.call("auth/authenticate", { name, password }, options).catch((cause) => {
    if (/no password user/.test(cause.message)) throw new Error(NO_PASSWORD, { cause });
  });
}

/**
 * @param {string} name
 * @param {() => void} onChange
 */
export function deleteUser(name, onChange) {
  dialog({
    title: `Delete the user ${textLabel(name)}?`,
    body: [h("p", "The user's clients lose access at once. Keys are not deleted."), ownRisk()],
    verb: "Delete",
    action: () => api.call("auth/user/delete", { name }).then(onChange),
  });
}

/**
 * @param {string} user
 * @param {string[]} roles The roles that the user does not have.
 * @param {() => void} onChange
 */
export function grantRole(user, roles, onChange) {
  // No role is preselected, so that pressing Enter cannot grant root.
  const options = roles.map((value) => h("option", { value }, textLabel(value)));
  const role = h("select", { required: "" }, h("option", { value: "" }, "Select a role"), options);
  dialog({
    title: `Grant a role to ${textLabel(user)}`,
    body: field("Role", role),
    verb: "Grant",
    action: () => api.call("auth/user/grant", { user, role: role.value }).then(onChange),
  });
}

/**
 * @param {string} name
 * @param {string} role
 * @param {() => void} onChange
 */
export function revokeRole(name, role, onChange) {
  dialog({
    title: `Revoke the role ${textLabel(role)} from ${textLabel(name)}?`,
    body: [h("p", "The user loses the role's permissions at once."), role === "root" && ownRisk()],
    verb: "Revoke",
    action: () => api.call("auth/user/revoke", { name, role }).then(onChange),
  });
}

/** The page cannot protect a user whose name it does not know. */
function ownRisk() {
  return !api.userName() && h("p.notice", UNKNOWN_USER);
}

function passwordFields() {
  const input = () => h("input", { type: "password", required: "", autocomplete: "new-password" });
  const [first, second] = [input(), input()];
  return {
    fields: h("fieldset", field("Password", first), field("Repeat the password", second)),
    read() {
      if (first.value !== second.value) throw new Error("The two passwords differ.");
      return first.value;
    },
  };
}
