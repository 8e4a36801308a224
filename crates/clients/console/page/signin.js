// The forms that ask for a password: a screen, and a dialog on top of an unsaved change.

import * as api from "./api.js";
import { dialog } from "./dialog.js";
import { field, fill, form, h, load } from "./dom.js";

const REASON =
  "Your sign-in has ended. That happens when the member restarts, the token expires or the " +
  "password changes.";
const NO_LEADER = "This member has no leader. Until it has one, you can only read.";

/**
 * Shows the sign-in screen. If another user than the previous one signs in, the page reloads, so
 * that nothing of the previous one remains.
 * @param {HTMLElement} root
 * @param {() => void} onSignedIn
 */
export function showSignIn(root, onSignedIn) {
  const previous = api.userName();
  api.signOut();

  const { name, password, fields } = credentialFields(previous);
  const problem = h("div");
  const outage = h("div");
  const signIn = async () => {
    await checkLeader(outage);
    await api.signIn(name.value, password.value);
    if (previous && previous !== name.value) location.reload();
    else onSignedIn();
  };
  const content = form(
    () => problem.ariaBusy || load(problem, signIn),
    h("h2", previous ? "Sign in again" : "This cluster requires a user"),
    previous && h("p", REASON),
    outage,
    fields,
    problem,
    h("button.primary", "Sign in"),
  );

  checkLeader(outage);
  fill(root, h("div.card.sign-in", content));
  (previous ? password : name).focus();
}

/**
 * Signs in on top of the open dialog. The user stays the same.
 * @param {() => void} onSignedIn
 */
export function renewSignIn(onSignedIn) {
  const { name, password, fields } = credentialFields(api.userName());
  name.readOnly = name.value !== "";
  const action = async () => {
    await api.signIn(name.value, password.value);
    onSignedIn();

    const text = "You are signed in. The change has not been made yet, so submit it again.";
    const notice = h("p.notice", { role: "status" }, text);
    document.querySelector("dialog .signed-out")?.replaceWith(notice);
  };

  const reason = name.readOnly ? REASON : "This cluster requires a user.";
  const body = [h("p", reason, " What you have entered is kept."), fields];
  dialog({ title: "Sign in", body, verb: "Sign in", action });
  if (name.readOnly) password.focus();
}

/**
 * The session's polls have ended, but the metrics need no user.
 * @param {HTMLElement} notice
 */
async function checkLeader(notice) {
  const metrics = await api.metrics().catch(() => undefined);
  api.member.isLeaderless = /^etcd_server_has_leader 0$/m.test(metrics?.page ?? "");
  fill(notice, api.member.isLeaderless && h("p.notice", NO_LEADER));
}

/** @param {string} user */
function credentialFields(user) {
  const name = h("input", { autocomplete: "username", required: "", value: user });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  const fields = [
    !isSecureContext && h("p.notice", "Without TLS, the password is sent unencrypted."),
    field("User", name),
    field("Password", password),
  ];
  return { name, password, fields };
}
