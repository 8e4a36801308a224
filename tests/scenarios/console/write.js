// Signing in, permissions and changes, on a writable console of a new cluster.

const assert = require("node:assert/strict");
const { base64, cluster, run } = require("./browser.js");

async function seed() {
  await cluster.call("lease/grant", { ID: 255, TTL: 3000 });
  await cluster.put("/app/colour", "blue", 255);
  await cluster.put("/app/windows", "a\r\nb");
  await cluster.call("lease/grant", { ID: 254, TTL: 3000 });
  await cluster.put("/private/key", "hush", 254);
  await cluster.put("/private/alice", "hers");
  for (const [name, role] of Object.entries({ root: "root", alice: "<b>reader" })) {
    await cluster.call("auth/user/add", { name, password: `${name}-password` });
    await cluster.call("auth/role/add", { name: role });
    await cluster.call("auth/user/grant", { user: name, role });
  }
  const perm = { permType: "READ", key: base64("/app/"), range_end: base64("/app0") };
  await cluster.call("auth/role/grant", { name: "<b>reader", perm });
  const own = { permType: "READWRITE", key: base64("/private/alice") };
  await cluster.call("auth/role/grant", { name: "<b>reader", perm: own });
  await cluster.call("auth/enable");
  const root = { name: "root", password: "root-password" };
  cluster.headers.authorization = (await cluster.call("auth/authenticate", root)).token;
}

async function signIn({ page, find, press }, name, password = `${name}-password`) {
  await find("textbox", "User").fill(name);
  await page.getByLabel("Password").fill(password);
  await press("Enter");
}

async function edit({ find, click }, value) {
  await click("Edit");
  await find("textbox", "Value").fill(value);
  await click("Save");
}

async function restrictedUser(ui) {
  const { see } = ui;
  await signIn(ui, "alice", "wrong");
  await see("authentication failed");
  await ui.audit();
  await signIn(ui, "alice");
}

async function restrictedKeys(ui) {
  const { find, see, go, click } = ui;
  await go("Keys");
  await see("3 keys that you may read");
  await see(/^cluster [\da-f]+, user alice$/, "#target");
  await see("You may read/app/*/private/aliceYou may write/private/alice");
  await ui.audit();
  await find("treeitem", /app/).click();
  await find("button", "Export").waitFor();
  assert.equal(await find("button", "Delete prefix").count(), 0);
  await find("treeitem", "windows").click();
  await see("a\\x0d", "pre");
  assert.equal(await find("button", "Edit").count(), 0);
  await find("treeitem", "colour").click();
  await see("blue", "pre");
  assert.equal(await find("button", /^(Edit|Delete)$/).count(), 0);
  await find("searchbox").fill("priv");
  await see("1 key found");
  await find("treeitem", "/private/alice").click();
  await edit(ui, "mine");
  await see("mine", "pre");
  await click("New key");
  await find("textbox", "Key").fill("/app/new");
  await click("Create");
  await see("Your roles do not allow this key.", "dialog");
  await see(", user alice", "dialog");
  await click("Cancel");
}

async function restrictedWatchAndLeases({ page, find, see, go, click }) {
  await go("Watch");
  await click("/private/alice");
  await click("Start");
  await see("Watching");
  await cluster.put("/private/alice", "watched");
  await see("watched", "td");
  await click("Stop");
  await find("button", "Start").waitFor();
  await find("textbox", "Prefix").fill("/private/");
  await click("Start");
  await see("Your roles do not allow reading every key");

  await go("Leases");
  await see("Enter the full ID");
  await find("searchbox").fill("fe");
  await page.getByText("Show keys").click();
  await see("Your roles do not allow reading all of its keys.");
  assert.equal(await find("button", "Revoke").count(), 0);
  await cluster.call("lease/revoke", { ID: 254 });
  await cluster.put("/private/key", "hush");
  await page.evaluate(() => (location.hash = "#/keys?key=/app/colour"));
  await see("blue", "pre");
  await click("Sign out alice");
}

async function changes(ui) {
  const { find, see, click } = ui;
  await signIn(ui, "root");
  await edit(ui, "grün");
  await see("grün", "pre");
  const { value, lease } = await cluster.get("/app/colour");
  assert.deepEqual([value, lease], ["grün", "255"]);

  await cluster.put("/app/colour", "theirs", 255);
  await edit(ui, "ours");
  await see("has changed since you opened it", "dialog");
  await click("Cancel");
  await click("Discard");
  await click("Reload");
  await see("theirs", "pre");
  await click("History");
  await click("Restore “From”");
  await click("Restore");
  await see("grün", "pre.numbered");

  await cluster.put("/app/colour", "\x1bred", 255);
  await click("Reload");
  await see("\\x1bred", "pre");
  await cluster.put("/app/colour", "a\r\nb", 255);
  await click("Reload");
  await see("a\\x0d", "pre");
  await edit(ui, "a\nb\nc");
  await see("b\\x0d", "pre");
  assert.equal((await cluster.get("/app/colour")).value, "a\r\nb\r\nc");

  await click("New key");
  await find("textbox", "Key").fill("/private/key");
  await click("Create");
  await see("already exists", "dialog");
  await find("textbox", "Key").fill("/app/new");
  await click("Create");
  await see("5 keys");
  await see("/app/new", "h2");
  await click("Delete");
  await click("Delete");
  await see("Deleted", ".badge");
  assert.equal(await cluster.get("/app/new"), undefined);

  await ui.go("Leases");
  await click("Revoke");
  await see("/app/colour", "dialog");
  await click("Revoke");
  await see("0 leases");
  assert.equal(await cluster.get("/app/colour"), undefined);
}

/** A password change revokes the token while an edit is open. */
async function signInOverAnEdit(ui) {
  const { page, find, see, click, press } = ui;
  const root = { name: "root", password: "root-password" };
  const saveAfterRevocation = async (draft) => {
    await find("textbox", "Value").fill(draft);
    await cluster.call("auth/user/changepw", root);
    cluster.headers = {};
    cluster.headers.authorization = (await cluster.call("auth/authenticate", root)).token;
    await see("sign in again", "#problem");
    await click("Save");
    await find("dialog", "Sign in").waitFor();
  };
  const enterPassword = async (password) => {
    await page.getByLabel("Password").fill(password);
    await press("Enter");
  };
  const signInAndSave = async () => {
    await enterPassword(root.password);
    await see("submit it again", "dialog");
    await page.locator("#problem .notice").waitFor({ state: "detached" });
    await click("Save");
  };
  await page.evaluate(() => (location.hash = "#/keys?key=/private/key"));
  await see("hush", "pre");
  await click("Edit");
  await saveAfterRevocation("draft");
  await enterPassword("wrong");
  await see("authentication failed", "dialog");
  await click("Cancel");
  await click("Save");
  await signInAndSave();
  await see("draft", "pre");

  // The edit still compares the revision from before the sign-in.
  await click("Edit");
  await saveAfterRevocation("ours");
  await cluster.put("/private/key", "theirs");
  await signInAndSave();
  await see("has changed since you opened it", "dialog");
  assert.equal((await cluster.get("/private/key")).value, "theirs");
}

/** Continues with the open edit. */
async function timedOutChange({ page, see, click }) {
  const json = { code: 4, message: "no response within --command-timeout" };
  await page.route("**/kv/txn", (route) => route.fulfill({ status: 504, json }), { times: 1 });
  await click("Overwrite");
  await see("The request timed out. The change may still have been made.", "dialog");
  await click("Cancel");
  await click("Discard");
}

async function usersAndRoles({ see, go, audit }) {
  await go("Users and roles");
  await see("alice<b>reader", "tr");
  await see("<b>readerRead prefix /app/", "tr");
  await audit();
}

async function revokedToken({ see }) {
  await cluster.call("auth/user/changepw", { name: "root", password: "another" });
  await see("Sign in", "h1");
}

async function theAuditCanFail({ page, audit }) {
  await page.evaluate("document.querySelector('main').append(document.createElement('input'))");
  await assert.rejects(audit(), /label/);
}

const restricted = [restrictedUser, restrictedKeys, restrictedWatchAndLeases];
const editing = [changes, signInOverAnEdit, timedOutChange];
seed().then(() => run([...restricted, ...editing, usersAndRoles, revokedToken, theAuditCanFail]));
