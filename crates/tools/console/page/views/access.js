// Users with their roles, and roles with their permissions.
//
// In etcd each of these reads is a log entry, so they are made once and never polled.

import * as api from "../api.js";
import { label, prefixRange, visible } from "../bytes.js";
import { badge, card, empty, fill, form, h, load, row, table } from "../dom.js";

const ROWS_MAX = 100;
const PERMISSIONS = { READ: "Read", WRITE: "Write", READWRITE: "Read and write" };

export function show(root, { signal }) {
  const name = "Find by name";
  const search = h("input", { type: "search", "aria-label": name, placeholder: name });
  const lists = h("div.stack", empty("Loading…"));
  const reload = () => load(lists, () => usersAndRoles(search.value, signal).catch(explain));
  fill(root, form(reload, h("div.actions", search, h("button", "Find"))), lists);
  reload();
}

function explain(error) {
  if (error.code !== api.Code.PERMISSION_DENIED) throw error;
  return h("div.card", empty("Only users with the role root may list users and roles."));
}

async function usersAndRoles(query, signal) {
  const section = async ({ title, headings, names, path, field, describe }) => {
    const found = names.filter((name) => name.includes(query));
    if (!found.length) return card(title, empty(query ? "No name matches." : "There are none."));
    const shown = found.slice(0, ROWS_MAX);
    const details = await api.callEach(
      path,
      shown.map((name) => ({ [field]: name })),
      signal,
    );
    const rows = shown.map((name, at) =>
      row(h("strong", visible(name)), describe(details[at], name)),
    );
    const more = h("div.footer", `The first ${ROWS_MAX} of ${found.length}. Find others by name.`);
    return card(title, table(title, headings, rows), found.length > ROWS_MAX && more);
  };
  const users = await section({
    title: "Users",
    headings: ["User", "Roles"],
    names: (await api.call("auth/user/list")).users ?? [],
    path: "auth/user/get",
    field: "name",
    describe: ({ roles = [] }) => roles.map((role) => [badge(visible(role), "accent"), " "]),
  });
  const roles = await section({
    title: "Roles",
    headings: ["Role", "Permissions"],
    names: (await api.call("auth/role/list")).roles ?? [],
    path: "auth/role/get",
    field: "role",
    describe: ({ perm = [] }, name) => (name === "root" ? "Everything" : perm.map(permission)),
  });
  return h("div.halves", users, roles);
}

function permission({ permType = "READ", key = "", range_end }) {
  return h("div.permission", badge(PERMISSIONS[permType]), " ", describeRange(key, range_end));
}

function describeRange(key, end) {
  const code = (base64) => h("code", label(atob(base64)));
  if (!end) return ["key ", code(key)];
  if (atob(end) === "\0") return atob(key) <= "\0" ? "all keys" : ["from ", code(key)];
  if (end === prefixRange(atob(key)).range_end) return ["prefix ", code(key)];
  return ["from ", code(key), " to before ", code(end)];
}
