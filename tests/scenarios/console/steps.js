// Actions that several flows need, on the page and on the cluster.

const assert = require("node:assert/strict");
const { base64, cluster } = require("./browser.js");

const PASSWORD = "secret";

const remove = (key) => cluster.call("kv/deleterange", { key: base64(key) });

/** Returns the revision of the put. */
async function put(key, value, lease) {
  return Number((await cluster.put(key, value, lease)).header.revision);
}

async function compact() {
  const revision = await put("/compacted", "");
  await cluster.call("kv/compaction", { revision, physical: true });
  return revision;
}

/** Adds the user root, and enables authentication. */
async function enableAuth() {
  await cluster.call("auth/user/add", { name: "root", password: PASSWORD });
  await cluster.call("auth/user/grant", { user: "root", role: "root" });
  await cluster.call("auth/enable");
  await authenticate();
}

/** Gets a new token for the calls behind the page's back. */
async function authenticate() {
  cluster.headers = {};
  const { token } = await cluster.call("auth/authenticate", { name: "root", password: PASSWORD });
  cluster.headers = { authorization: token };
}

async function signIn({ page, find, press }, name = "root", password = PASSWORD) {
  await find("textbox", "User").fill(name);
  await page.getByLabel("Password").fill(password);
  await press("Enter");
}

/** Follows an address as if it had been typed. */
const open = ({ page }, hash) => page.evaluate((hash) => (location.hash = hash), hash);

async function openKey(ui, key) {
  await ui.go("Overview");
  await open(ui, `#/keys?key=${key}`);
  await ui.see(key, "h2");
}

const dialogClosed = ({ page }) => page.locator("dialog").first().waitFor({ state: "detached" });

/** Presses a button of the open dialog, and waits for the dialog to close. */
async function confirm(ui, name) {
  await ui.page.locator("dialog").getByRole("button", { name, exact: true }).click();
  await dialogClosed(ui);
}

/** Lets the next transaction reach the cluster, and drops its response. */
function loseNextResponse({ page }) {
  const drop = async (route) => {
    await route.fetch();
    await route.abort();
  };
  return page.route("**/kv/txn", drop, { times: 1 });
}

async function startWatch({ find, click, go }, prefix, revision = "") {
  await go("Watch");
  await find("textbox", "Prefix").fill(prefix);
  await find("textbox", "From revision").fill(String(revision));
  await click("Start");
}

async function stopWatch({ click, see }) {
  await click("Stop");
  await see("Stopped", "[role=status]");
}

/** Waits for the last of `values`, and asserts that the watch shows exactly these, oldest first. */
async function expectEvents({ page, see }, values) {
  await see(new RegExp(`^${values.at(-1)}$`), "td:nth-child(5)");
  const shown = await page.locator("td:nth-child(5)").allInnerTexts();
  assert.deepEqual(shown.reverse(), values);
}

module.exports = {
  PASSWORD,
  authenticate,
  compact,
  confirm,
  dialogClosed,
  enableAuth,
  expectEvents,
  loseNextResponse,
  open,
  openKey,
  put,
  remove,
  signIn,
  startWatch,
  stopWatch,
};
