// Users, roles and limits, and then signing in without a quorum, on a writable console of a new
// cluster of three members. PIDS has the process IDs of the two that are killed.

const assert = require("node:assert/strict");
const { base64, cluster, run } = require("./browser.js");
const { signIn } = require("./steps.js");

const LIMIT = "__quoin/limits/prefix//app/";

const authenticate = (name, password) => cluster.call("auth/authenticate", { name, password });

async function seed() {
  await cluster.put("/app/color", "blue");
  for (const name of ["root", "admin"]) {
    await cluster.call("auth/user/add", { name, password: "secret" });
    await cluster.call("auth/user/grant", { user: name, role: "root" });
  }
  await cluster.call("auth/enable");
  cluster.headers.authorization = (await authenticate("root", "secret")).token;
}

/** Returns the table row whose first cell is `name`. */
function rowOf({ page }, name) {
  return page.locator("tr").filter({ has: page.locator(`td:first-child :text-is("${name}")`) });
}

const pressIn = (ui, row, name) => rowOf(ui, row).getByRole("button", { name }).first().click();

/** Submits the open dialog, and waits until the page has reloaded its lists. */
async function confirm({ page }, name) {
  await page.locator("dialog").getByRole("button", { name, exact: true }).click();
  await page.locator("dialog").waitFor({ state: "detached" });
  await page.locator("[aria-busy]").waitFor({ state: "detached" });
}

async function typePasswords({ page }, first, second = first) {
  await page.getByLabel("Password", { exact: true }).fill(first);
  await page.getByLabel("Repeat the password").fill(second);
}

async function addUserAndRole(ui) {
  const { find, see, go, click, audit } = ui;
  await signIn(ui, "admin", "secret");
  await go("Users and roles");
  await click("Add role");
  await find("textbox", "Name").fill("app");
  await confirm(ui, "Add");
  await pressIn(ui, "app", "Grant permission");
  await find("combobox", "Access").selectOption("Read and write");
  await find("textbox", "Key or prefix").fill("/app/");
  await confirm(ui, "Grant");
  const { perm } = await cluster.call("auth/role/get", { role: "app" });
  const expected = { permType: "READWRITE", key: base64("/app/"), range_end: base64("/app0") };
  assert.deepEqual(perm, [expected]);

  await click("Add user");
  await find("textbox", "Name").fill("bob");
  await typePasswords(ui, "one", "other");
  await click("Add");
  await see("The two passwords differ.", "dialog");
  await typePasswords(ui, "one");
  await confirm(ui, "Add");
  await pressIn(ui, "bob", "Grant role");
  await find("combobox", "Role").selectOption("app");
  await confirm(ui, "Grant");
  assert.deepEqual((await cluster.call("auth/user/get", { name: "bob" })).roles, ["app"]);
  await audit();
  await ui.checkPhoneWidth();
}

async function noLockout(ui) {
  for (const name of ["admin", "root"]) {
    const buttons = rowOf(ui, name).getByRole("button");
    assert.deepEqual(await buttons.allInnerTexts(), ["Grant role", "Change password"]);
  }
  await pressIn(ui, "admin", "Change password");
  await typePasswords(ui, "changed");
  await Promise.all([ui.page.waitForEvent("load"), ui.click("Change password")]);
  await ui.see("bob", "tr");
  await authenticate("admin", "changed");
}

async function limits(ui) {
  const { find, see, go, click } = ui;
  await go("Limits");
  await click("Add limit");
  await find("textbox", "Prefix or user name").fill("/app/");
  await find("textbox", "Size").fill("100m");
  await click("Save");
  await see("Size needs an amount", "dialog");
  await find("textbox", "Size").fill("1.5 MiB");
  await confirm(ui, "Save");
  await click("Edit");
  await find("textbox", "Keys").fill("10");
  await confirm(ui, "Save");
  assert.equal((await cluster.get(LIMIT)).value, '{"bytes":1572864,"keys":10}');

  await see("1 of 10", "td");
  await click("Remove");
  await cluster.put(LIMIT, '{"keys":20}');
  await click("Remove");
  await see("has changed since you loaded it", "dialog");
  await click("Cancel");
  await click("Reload");
  await see("1 of 20", "td");
  await ui.checkPhoneWidth();
  await click("Remove");
  await confirm(ui, "Remove");
  assert.equal(await cluster.get(LIMIT), undefined);
}

async function restrictedUser(ui) {
  const { page, find, see, go, click } = ui;
  await go("Users and roles");
  await click("Sign out admin");
  await signIn(ui, "bob", "one");
  await see("appRead and write prefix /app/", "tr");
  await find("link", "Limits").waitFor({ state: "hidden" });
  assert.equal(await page.locator("main").getByRole("button").count(), 0);
  await click("Sign out bob");
}

async function revokeAndDelete(ui) {
  await signIn(ui, "admin", "changed");
  await pressIn(ui, "app", "Revoke");
  await confirm(ui, "Revoke");
  assert.equal((await cluster.call("auth/role/get", { role: "app" })).perm, undefined);
  await pressIn(ui, "bob", "Revoke");
  await confirm(ui, "Revoke");
  assert.equal((await cluster.call("auth/user/get", { name: "bob" })).roles, undefined);
  for (const name of ["bob", "app"]) {
    await pressIn(ui, name, "Delete");
    await ui.page.locator("dialog button.danger").waitFor();
    await confirm(ui, "Delete");
  }
  assert.deepEqual((await cluster.call("auth/user/list")).users, ["admin", "root"]);
  assert.equal((await cluster.call("auth/role/list")).roles, undefined);
}

async function signInWithoutQuorum(ui) {
  const { see, go, click } = ui;
  for (const pid of process.env.PIDS.split(",")) process.kill(Number(pid), "SIGKILL");
  await see("No leader", "#health");
  await click("Sign out admin");
  await signIn(ui, "admin", "secret");
  await see("authentication failed");
  await signIn(ui, "admin", "changed");
  await see("only while the cluster has a quorum");
  await go("Overview");
  await see("lost its quorum", ".findings > li:first-child");
  await see(/m1.*No leader.*0 entries.*B.*quoin \d/, "tr");
  await see(/m2.*Unreachable/, "tr");
  await ui.checkPhoneWidth();
  await ui.page.evaluate(() => (location.hash = "#/keys?key=/app/color"));
  await see("blue", "pre");
  assert.equal(await ui.find("button", /^(New key|Edit|Delete)$/).count(), 0);
}

const editing = [addUserAndRole, noLockout, limits, restrictedUser, revokeAndDelete];
seed().then(() => run([...editing, signInWithoutQuorum]));
