// Users with their roles, and roles with their permissions. A restricted user sees their own.
//
// In etcd each of these reads is a log entry, so they are made once and never polled.

import * as roles from "../access/roles.js";
import * as users from "../access/users.js";
import * as api from "../api.js";
import { textLabel } from "../bytes.js";
import { badge, button, card, changeButton, empty, fill, form, h, load, records } from "../dom.js";
import { identity, isAuthDisabled } from "../identity.js";
import { onRecovery } from "../monitor.js";

const ROWS_MAX = 100;
const ONLY_ROOT = "Only users with the role root may list and change users and roles.";
const AUTH_DISABLED =
  "Authentication is off, so these users and roles restrict no client. To enable it, run ";
const NO_QUORUM = "Users and roles can be read only while the cluster has a quorum.";

export function show(root, { signal }) {
  const name = "Find by name";
  const search = h("input", { type: "search", "aria-label": name, placeholder: name });
  const lists = h("div.stack", empty("Loading…"));
  const canEdit = api.settings.writable;
  const toolbar = form(
    reload,
    h(
      "div.actions.wrapping",
      search,
      h("button", "Find"),
      canEdit && changeButton("Add user", () => users.addUser(changed)),
      canEdit && changeButton("Add role", () => roles.addRole(changed)),
    ),
  );
  toolbar.hidden = true;
  fill(root, toolbar, lists);
  reload();
  onRecovery(reload, signal);

  function reload() {
    return load(lists, () => content().catch(explain));
  }

  function changed() {
    // The button that opened the dialog is replaced, and cannot take the focus back.
    reload().then(() => document.activeElement === document.body && search.focus());
  }

  async function content() {
    if (identity.isRestricted) return ownAccess(signal);
    const all = await usersAndRoles(search.value, signal, canEdit && changed);
    toolbar.hidden = false;
    return all;
  }

  async function explain(error) {
    if (api.isUnavailable(error)) {
      return h("div.card", empty(NO_QUORUM, " ", button("Try again", reload)));
    }
    if (error.code !== api.Code.PERMISSION_DENIED) throw error;
    toolbar.hidden = true;
    return ownAccess(signal).catch(() => h("div.card", empty(ONLY_ROOT)));
  }
}

/** Any user may read their own account and its roles. */
async function ownAccess(signal) {
  const name = api.userName();
  if (!name) return h("div.card", empty(ONLY_ROOT));
  const { roles: names = [] } = await api.call("auth/user/get", { name });
  const requests = names.slice(0, ROWS_MAX).map((role) => ({ role }));
  const details = await api.callEach("auth/role/get", requests, signal);
  const rows = details.map((detail, at) => roleRow(names[at], detail));
  const title = `Roles of ${textLabel(name)}`;
  const list = rows.length ? records(title, ["Role", "Permissions"], rows) : empty("None.");
  return card(title, list, h("div.footer", ONLY_ROOT));
}

/** `onChange` is false in a read-only console. */
async function usersAndRoles(query, signal, onChange) {
  const section = async ({ title, headings, names, path, field, toRow }) => {
    const found = names.filter((name) => name.includes(query));
    if (!found.length) return card(title, empty(query ? "No name matches." : "There are none."));
    const shown = found.slice(0, ROWS_MAX);
    const requests = shown.map((name) => ({ [field]: name }));
    const details = await api.callEach(path, requests, signal);
    const rows = shown.map((name, at) => toRow(name, details[at]));
    const more = h("div.footer", `The first ${ROWS_MAX} of ${found.length}. Find others by name.`);
    const list = records(title, onChange ? [...headings, "Actions"] : headings, rows);
    return card(title, list, found.length > ROWS_MAX && more);
  };
  const { users: userNames = [] } = await api.call("auth/user/list");
  const { roles: roleNames = [] } = await api.call("auth/role/list");
  const isDisabled = await isAuthDisabled();
  return [
    isDisabled && h("p.notice", AUTH_DISABLED, h("code", api.command("auth enable"))),
    await section({
      title: "Users",
      headings: ["User", "Roles"],
      names: userNames,
      path: "auth/user/get",
      field: "name",
      toRow: (name, detail) => userRow(name, detail, roleNames, isDisabled, onChange),
    }),
    await section({
      title: "Roles",
      headings: ["Role", "Permissions"],
      names: roleNames,
      path: "auth/role/get",
      field: "role",
      toRow: (name, detail) => roleRow(name, detail, onChange),
    }),
  ];
}

function userRow(name, { roles: granted = [] }, allRoles, isDisabled, onChange) {
  const isKept = (role) => role === "root" && users.isProtected(name);
  const lines = granted.map((role) =>
    h(
      "div.permission",
      badge(textLabel(role), "accent"),
      onChange && !isKept(role) && small("Revoke", () => users.revokeRole(name, role, onChange)),
    ),
  );
  const cells = [h("strong", textLabel(name)), lines.length ? lines : h("span.hint", "None")];
  if (!onChange) return cells;
  // The root role can be granted without having been added.
  const others = [...new Set([...allRoles, "root"])].filter((role) => !granted.includes(role));
  const actions = h(
    "div.actions.wrapping",
    others.length > 0 && changeButton("Grant role", () => users.grantRole(name, others, onChange)),
    changeButton("Change password", () => users.changePassword(name, isDisabled, onChange)),
    !users.isProtected(name) && changeButton("Delete", () => users.deleteUser(name, onChange)),
  );
  return [...cells, actions];
}

function roleRow(name, { perm = [] }, onChange) {
  const title = h("strong", textLabel(name));
  if (name === "root") return [title, "Everything", ...(onChange ? [""] : [])];
  const lines = perm.map((each) =>
    h(
      "div.permission",
      roles.describePermission(each),
      onChange && small("Revoke", () => roles.revokePermission(name, each, onChange)),
    ),
  );
  const cells = [title, lines.length ? lines : h("span.hint", "None")];
  if (!onChange) return cells;
  const actions = h(
    "div.actions.wrapping",
    changeButton("Grant permission", () => roles.grantPermission(name, onChange)),
    changeButton("Delete", () => roles.deleteRole(name, onChange)),
  );
  return [...cells, actions];
}

function small(text, onclick) {
  const element = changeButton(text, onclick);
  element.classList.add("small");
  return element;
}
