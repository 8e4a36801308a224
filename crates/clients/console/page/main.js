// The frame of the page: navigation, theme, health and signing in.
//
// Each module in views/ exports `show(root, { signal, params })`. It fills `root`, and stops all
// that it has started when `signal` aborts.

import { parseAddress } from "./address.js";
import * as api from "./api.js";
import { visible } from "./bytes.js";
import { badge, button, explain, failure, fill, h, patch, svg, words } from "./dom.js";
import * as format from "./format.js";
import { identify, identity } from "./identity.js";
import { forgetPermissions } from "./keys/source.js";
import { v2Keys } from "./keys/v2.js";
import { parseAlarm } from "./members.js";
import * as monitor from "./monitor.js";
import { renewSignIn, showSignIn } from "./signin.js";
import { health, refresh, surveys } from "./survey.js";
import * as access from "./views/access.js";
import * as clients from "./views/clients.js";
import * as keys from "./views/keys.js";
import * as leases from "./views/leases.js";
import * as limits from "./views/limits.js";
import * as metrics from "./views/metrics.js";
import * as overview from "./views/overview.js";
import * as watch from "./views/watch.js";

const PAGES = [
  ["overview", "Overview", overview, "M2 2h5v7H2zM10 2h4v3h-4zM2 12h5v2H2zM10 8h4v6h-4z"],
  ["keys", "Keys", keys, "M2 3h8M4 3v10h3M4 8h3M10 8h4M10 13h4"],
  ["v2", "v2 keys", { show: v2Keys }, "M2 3h4l2 2h6v8H2z"],
  ["watch", "Watch", watch, "M1 8q7-10 14 0Q8 18 1 8M8 6a2 2 0 1 0 .01 0"],
  ["leases", "Leases", leases, "M8 3a6 6 0 1 0 .01 0M8 6v3l2 1M6 1h4"],
  ["clients", "Clients", clients, "M2 3h12v8H2zM8 11v3M5 14h6"],
  ["access", "Users and roles", access, "M8 2a3 3 0 1 0 .01 0M2 15c1-6 11-6 12 0"],
  ["limits", "Limits", limits, "M2 13a7 7 0 1 1 12 0zM8 10l3-4"],
  ["metrics", "Metrics", metrics, "M2 2v12h12M5 10l3-4 2 2 4-5"],
].map(([name, title, view, icon]) => ({ href: `#/${name}`, title, view, icon }));

/** Pages that only the root role can use. */
const ROOT_PAGES = ["#/clients", "#/limits"];

/** The parts of the frame that the sign-in screen hides. */
const SESSION_PARTS = ["nav", "#health", "#problem", "#sign-out"];

const NO_LEADER = "This member has no leader. It cannot write, and its data may be stale.";
const ALARMS = {
  NOSPACE: "The database or a disk is out of space, so the cluster rejects writes (alarm NOSPACE).",
  CORRUPT: "The members' data differs (alarm CORRUPT).",
};

const find = (selector) => document.querySelector(selector);

/** Aborted when the cluster asks for a sign-in, which ends polling and navigation. */
let session;
let currentView = new AbortController();
/** While the shown member is down: an endpoint that responds, or null if none does. */
let liveEndpoint;
let isProbing = false;

start().catch((error) => fill(find("#view"), failure(error)));

async function start() {
  takeSecret();
  addEventListener("hashchange", () => takeSecret() && location.reload());
  setUpTheme();
  find("#skip").onclick = () => find("h1").focus();
  await api.loadSettings();
  setUpEndpoints();
  fill(find("nav"), PAGES.map(link));
  leaveDeadEndpoint();
  startSession();
}

/** Starts polling and navigation. A sign-in continues with the state that the views have kept. */
function startSession() {
  session = new AbortController();
  for (const selector of SESSION_PARTS) find(selector).hidden = false;
  noteUser();

  const { signal } = session;
  api.signIns.addEventListener("needed", askForSignIn, { signal });
  surveys.addEventListener("change", showHealth, { signal });
  monitor.subscribe(refresh, signal);
  monitor.subscribe(showHealth, signal);
  monitor.subscribe(showTarget, signal);
  monitor.subscribe(findLiveEndpoint, signal);
  monitor.subscribe(() => monitor.state.status?.leader && api.replaceOutageToken(), signal);
  monitor.onRecovery(() => identify().then(hideForbiddenPages), signal);
  monitor.repeat(monitor.poll, monitor.POLL_MS, signal);
  monitor.backfill();
  document.addEventListener("visibilitychange", () => document.hidden || monitor.backfill(), {
    signal,
  });

  const navigate = () => {
    route();
    // This is how a screen reader learns that the page has changed.
    find("h1").focus();
  };
  addEventListener("hashchange", navigate, { signal });
  route();
}

/** Moves the secret of `etcdctl console` out of the address bar. Returns whether there was one. */
function takeSecret() {
  const [, secret] = location.hash.match(/^#secret=([\w-]+)$/) ?? [];
  if (!secret) return false;
  // Another run of the tool may lead to another cluster, which must not get this one's token.
  sessionStorage.clear();
  sessionStorage.secret = secret;
  history.replaceState(null, "", PAGES[0].href);
  return true;
}

function setUpTheme() {
  const select = find("#theme");
  select.value = localStorage.theme ?? select.value;
  select.onchange = () => {
    localStorage.theme = document.documentElement.style.colorScheme = select.value;
  };
  select.onchange();
}

/** Another endpoint reloads the page, so that nothing of the previous one remains. */
function setUpEndpoints() {
  const { endpoints, writable } = api.settings;
  fill(find("#mode"), writable ? "Writable" : "Read-only").hidden = false;

  const options = endpoints.map((name, value) => h("option", { value }, name));
  const select = fill(find("#endpoint"), options);
  select.parentElement.hidden = !endpoints.length;
  select.value = api.shownEndpoint();
  select.onchange = () => switchTo(select.value);
}

/** Adapts the frame to the current user. */
function noteUser() {
  forgetPermissions();
  identify().then(hideForbiddenPages);
  showTarget();

  const signOut = fill(find("#sign-out"), `Sign out ${api.userName()}`);
  signOut.hidden = !sessionStorage.token;
  signOut.onclick = () => {
    api.signOut();
    location.reload();
  };
}

/** Names the cluster and the user, so that the tabs of two clusters do not look alike. */
function showTarget() {
  const { context, cluster } = api.settings;
  const { clusterId } = monitor.state;
  const byId = clusterId && `cluster ${format.id(clusterId)}`;
  // With a context, `cluster` also names any endpoints that override it.
  const names = [context ? cluster : byId, api.userText()];
  patch(find("#target"), names.filter(Boolean).join(", "));
}

/** Switches to an endpoint that responds if the first does not, unless the user has chosen one. */
async function leaveDeadEndpoint() {
  const [first, ...others] = api.settings.endpoints.keys();
  if (sessionStorage.endpoint || !others.length) return;
  const found = await probe(first)
    .catch(() => Promise.any(others.map(probe)))
    .catch(() => first);
  if (found !== first && !find("dialog")) switchTo(found);
}

/** A member that dies later is left only on request, because a reload ends edits. */
async function findLiveEndpoint() {
  if (!monitor.isDown()) liveEndpoint = undefined;
  const others = api.otherEndpoints();
  if (!monitor.isDown() || !others.length || isProbing) return;
  isProbing = true;
  // Keeping an endpoint that still responds keeps the button from changing under the pointer.
  const any = () => Promise.any(others.map(probe)).catch(() => null);
  liveEndpoint = await (Number.isInteger(liveEndpoint) ? probe(liveEndpoint).catch(any) : any());
  isProbing = false;
  showHealth();
}

async function probe(endpoint) {
  const signal = AbortSignal.timeout(api.SHORT_TIMEOUT_MS);
  await api.text(await api.send("../metrics", undefined, signal, endpoint));
  return endpoint;
}

function switchTo(endpoint) {
  sessionStorage.endpoint = endpoint;
  location.reload();
}

function hideForbiddenPages() {
  for (const each of find("nav").children) {
    each.hidden = identity.isRestricted && ROOT_PAGES.includes(each.hash);
  }
}

function link({ href, title, icon }) {
  const drawing = svg(
    "svg",
    { viewBox: "0 0 16 16", "aria-hidden": true },
    svg("path", { d: icon }),
  );
  return h("a", { href }, drawing, title);
}

function route() {
  const { href, params } = parseAddress(location.hash);
  const page = PAGES.find((each) => each.href === href) ?? PAGES[0];
  for (const each of find("nav").children)
    each.ariaCurrent = each.hash === page.href ? "page" : null;
  if (monitor.state.status) showHealth();
  const root = replaceView(page.title);
  page.view.show(root, { signal: currentView.signal, params });
}

/** Ends the current view and returns a new root, which late responses of the old one cannot reach. */
function replaceView(title) {
  currentView.abort();
  currentView = new AbortController();
  document.title = `${title} · quoin console`;
  fill(find("h1"), title);
  return fill(find("#view"), h("div.stack")).firstChild;
}

function showHealth() {
  const { error, status } = monitor.state;
  const { isLeaderless } = api.member;
  // Some versions give the status to root alone. For other users that is no fault.
  const isFault = error && error.code !== api.Code.PERMISSION_DENIED && !isLeaderless;
  const alarms = (status?.errors ?? []).flatMap(parseAlarm).map(({ alarm }) => alarm);
  const texts = [...new Set(alarms)].map((name) => ALARMS[name] ?? `Alarm ${visible(name)}.`);
  const isElsewhere = !find("nav").firstChild.ariaCurrent;
  const steps = () => isElsewhere && [" ", h("a", { href: PAGES[0].href }, "See the next steps.")];
  const notices = [isLeaderless && NO_LEADER, ...texts].filter(Boolean);
  document.body.classList.toggle("cannot-write", isLeaderless || monitor.isDown());
  patch(find("#health"), badge(...health()));
  patch(
    find("#problem"),
    // A sign-in clears the error before the next poll.
    monitor.isDown() && error ? downNotice(error) : isFault && h("p.notice.bad", explain(error)),
    notices.map((text) => h("p.notice.bad", text, steps())),
  );
}

function downNotice(error) {
  if (!api.isUnavailable(error)) return h("p.notice.bad", explain(error));
  const { endpoints } = api.settings;
  if (!endpoints.length) {
    return h(
      "p.notice.bad",
      "This member does not respond. Open the console of another member",
      consoleLinks(),
      ", or run ",
      h("code", words(api.command("diagnose"))),
    );
  }
  // An error without an HTTP status did not come from the tool.
  if (!error.status && error.code === api.Code.UNAVAILABLE) {
    return h(
      "p.notice.bad",
      "etcdctl console does not respond. Start it again, and open its link.",
    );
  }
  const text = `${endpoints[api.shownEndpoint()]} does not respond. `;
  const offer = Number.isInteger(liveEndpoint)
    ? button(`Show ${endpoints[liveEndpoint]}`, () => switchTo(liveEndpoint))
    : liveEndpoint === null && `Neither do the other endpoints. Run ${api.command("diagnose")}`;
  const others = api.member.substitutes.length > 0 && `Run ${api.command("diagnose")}`;
  // Unlike a timeout, a failed connection has a cause, such as a rejected certificate.
  const cause = error.code !== api.Code.DEADLINE_EXCEEDED && h("span.cause", explain(error));
  return h("p.notice.bad", text, offer, others, cause);
}

/** Any root user can set a member's URLs, so only those of HTTP become links. */
function consoleLinks() {
  const urls = api.member.substitutes.filter((url) => /^https?:\/\/[\w.:[\]-]+$/.test(url));
  const links = urls.map((url, at) => [at > 0 && ", ", h("a", { href: `${url}/console/` }, url)]);
  return links.length > 0 && [" (", links, ")"];
}

/** An open dialog may hold unsaved text, so the page stays, and asks when it is submitted. */
function askForSignIn() {
  if (find("dialog [aria-busy]")) renewSignIn(noteUser);
  if (find("dialog")) return;

  session.abort();
  for (const selector of SESSION_PARTS) find(selector).hidden = true;
  showSignIn(replaceView("Sign in"), () => {
    monitor.state.error = undefined;
    startSession();
  });
  showTarget();
}
