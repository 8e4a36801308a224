// Changes that race with other clients, lose their response or are interrupted, on a writable
// console. ETCDCTL is the path of `etcdctl`.

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const { cluster, run } = require("./browser.js");
const steps = require("./steps.js");

const { confirm, dialogClosed, loseNextResponse, openKey, put, remove } = steps;
const IN_DOUBT = "The change may still have been made.";

const valueOf = async (key) => (await cluster.get(key))?.value;

async function edit({ find, click }, value) {
  await click("Edit");
  await find("textbox", "Value").fill(value);
  await click("Save");
}

/** Opens the confirmation of "Delete prefix", and fills it in. */
async function prepareDelete({ find, see, click }, prefix) {
  await click("Reload");
  await find("treeitem", new RegExp(`^${prefix}`)).click();
  await see(prefix, "h2");
  await click("Delete prefix");
  await find("textbox", `Type ${prefix} to confirm`).fill(prefix);
}

async function runUndo({ page }, prefix) {
  const command = await page.locator(".command", { hasText: prefix }).textContent();
  execSync(`${command.replace(/^etcdctl/, '"$ETCDCTL"')} --yes`);
}

async function editConflictKeepsTheText(ui) {
  const { find, see, click } = ui;
  await put("/edited", "opened");
  await openKey(ui, "/edited");
  await put("/edited", "theirs");
  await edit(ui, "ours");
  await see("theirs", "dialog ins");
  await see("theirs", "main pre");
  assert.equal(await find("textbox", "Value").inputValue(), "ours");
  assert.equal(await valueOf("/edited"), "theirs");
  await ui.audit();

  await remove("/edited");
  await click("Overwrite");
  await see("has been deleted since you opened it", "dialog");
  await confirm(ui, "Overwrite");
  assert.equal(await valueOf("/edited"), "ours");
  await see("ours", "pre");
}

async function saveIsRepeatedAfterALostResponse(ui) {
  await loseNextResponse(ui);
  await edit(ui, "once");
  await ui.see(IN_DOUBT, "dialog");
  await confirm(ui, "Save");
  await ui.see("once", "pre");
  assert.equal((await cluster.get("/edited")).version, "2");
}

async function slowDeleteCannotBeCanceled(ui) {
  const { page, find, see, click, press } = ui;
  const held = Promise.withResolvers();
  await page.route("**/kv/txn", held.resolve, { times: 1 });
  await click("Delete");
  await click("Delete");
  const route = await held.promise;

  assert.ok(await find("button", "Cancel").isDisabled());
  await press("Escape", "Escape");
  await find("dialog", "Delete this key?").waitFor();
  await route.continue();
  await dialogClosed(ui);
  await see("Deleted", ".badge");
}

async function doubleClickOpensOneDialog(ui) {
  const { page, find, see } = ui;
  await cluster.call("lease/grant", { ID: 7, TTL: 3000 });
  await put("/leased", "value", 7);
  await remove("/leased");
  await openKey(ui, "/leased");

  // Each click looks up the lease before it opens a dialog.
  const lookups = [];
  const both = Promise.withResolvers();
  const hold = (route) => lookups.push(route) === 2 && both.resolve();
  await page.route("**/lease/timetolive", hold, { times: 2 });
  await find("button", "Restore").dblclick();
  await both.promise;
  for (const route of lookups) await route.fulfill({ json: { TTL: "3000" } });

  await see("attached to lease 7 again", "dialog");
  await confirm(ui, "Restore");
  await see("Edit", "button");
  assert.equal(await page.locator("dialog").count(), 0);
}

async function escapeKeepsATypedName(ui) {
  const { find, click, press } = ui;
  await click("New key");
  await find("textbox", "Key").fill("/typed");
  await press("Escape");
  await find("dialog", "Discard your changes?").waitFor();
  await click("Cancel");
  assert.equal(await find("textbox", "Key").inputValue(), "/typed");
  await confirm(ui, "Cancel");
}

async function folderIsCountedWhenSelected({ find, see, click }) {
  await put("/team/a", "old");
  await click("Reload");
  await see(/^\/team\/1/, "[role=treeitem]");
  await put("/team/b", "old");
  await find("treeitem", /^\/team\//).click();
  await see(/^\/team\/.*Live keys2/, ".heading");
  await see(/^\/team\/2/, "[role=treeitem]");
}

async function undoKeepsNewerWrites(ui) {
  const { page, see, click } = ui;
  await prepareDelete(ui, "/team/");
  await put("/team/a", "heartbeat");
  await confirm(ui, "Delete");
  await see("Deleted 2 keys with the prefix /team/.");
  await put("/team/b", "newer");
  await put("/team/c", "newer");

  await click("Reload");
  await see("All keys", "h2");
  await see("undo", ".command");
  await page.reload();
  await runUndo(ui, "/team/");
  const values = await Promise.all(["/team/a", "/team/b", "/team/c"].map(valueOf));
  assert.deepEqual(values, ["heartbeat", "newer", "newer"]);
}

async function newKeysAreDeletedOnlyWithConsent(ui) {
  const { find, see, click } = ui;
  await put("/flood/1", "counted");
  await prepareDelete(ui, "/flood/");
  await put("/flood/2", "new");
  await click("Delete");
  await see("Nothing was deleted.", "dialog");
  assert.equal(await valueOf("/flood/1"), "counted");

  await find("checkbox", "Also delete the new keys").check();
  await confirm(ui, "Delete");
  await see("Deleted 2 keys with the prefix /flood/.");
}

async function undoSurvivesALostResponse(ui) {
  const { see, click } = ui;
  for (const [prefix, answer] of Object.entries({ "/retried/": "Delete", "/left/": "Cancel" })) {
    await put(`${prefix}expired`, "old");
    await put(`${prefix}kept`, "old");
    await prepareDelete(ui, prefix);
    await remove(`${prefix}expired`);
    await loseNextResponse(ui);
    await click("Delete");
    await see(IN_DOUBT, "dialog");

    await put(`${prefix}later`, "newer");
    await confirm(ui, answer);
    await click("Reload");
    await see(`Deleted 1 key with the prefix ${prefix}.`);
    await runUndo(ui, prefix);
    const values = ["expired", "kept", "later"].map((name) => valueOf(prefix + name));
    assert.deepEqual(await Promise.all(values), [undefined, "old", "newer"]);
  }
  await ui.audit();
}

run([
  ...[editConflictKeepsTheText, saveIsRepeatedAfterALostResponse, slowDeleteCannotBeCanceled],
  ...[doubleClickOpensOneDialog, escapeKeepsATypedName, folderIsCountedWhenSelected],
  ...[undoKeepsNewerWrites, newKeysAreDeletedOnlyWithConsent, undoSurvivesALostResponse],
]);
