// A key's history across compactions and deletions, on a writable console of quoin or etcd.

const assert = require("node:assert/strict");
const { cluster, run } = require("./browser.js");
const { compact, confirm, openKey, put, remove } = require("./steps.js");

async function previousVersionSurvivesACompaction(ui) {
  const { see, click } = ui;
  await put("/cfg/db", "good");
  await compact();
  await put("/cfg/db", "bad");

  await openKey(ui, "/cfg/db");
  await click("History");
  await see("good", "del");
  await see("Older versions have been compacted.");

  await click("Restore “From”");
  await confirm(ui, "Restore");
  assert.equal((await cluster.get("/cfg/db")).value, "good");
}

async function deletedKeyHasAHistory(ui) {
  const { find, see, click } = ui;
  for (const value of ["one", "two", "three", "four"]) await put("/cfg/app", value);
  await openKey(ui, "/cfg/app");
  await click("Delete");
  await confirm(ui, "Delete");
  await see("Deleted", ".badge");
  await see("four", "pre");

  await click("History");
  await see("4 versions");
  await find("combobox", "From").selectOption({ index: 2 });
  await see("two", "del");
  await ui.audit();
  await ui.checkPhoneWidth();

  await click("Restore “From”");
  await confirm(ui, "Restore");
  assert.equal((await cluster.get("/cfg/app")).value, "two");
}

async function historySpansDeletions(ui) {
  const { page, see, click } = ui;
  await see("two", "pre.numbered");
  await click("History");
  await see("5 versions");
  await see("four", "del");

  await remove("/cfg/app");
  for (const value of ["five", "six"]) await put("/cfg/app", value);
  await openKey(ui, "/cfg/app");
  await click("History");
  await see("2 versions");
  await click("Load older");
  await see(/7 versionsCreated at revision/);

  const options = await page.locator("select").last().locator("option").allInnerTexts();
  const versions = options.map((text) => text.replace(/, revision \d+| at \d+/g, ""));
  const older = ["Version 4, deleted", "Version 3", "Version 2", "Version 1"];
  assert.deepEqual(versions, ["Version 2", "Version 1", "Version 1, deleted", ...older]);
}

async function deletedKeyIsOpenedByName(ui) {
  const { find, see, click, press } = ui;
  await put("/cfg/old", "kept");
  await remove("/cfg/old");

  await click("Deleted");
  await find("searchbox").fill("/cfg/old");
  await press("Enter");
  await see("kept", "pre");
  await click("Restore");
  await confirm(ui, "Restore");
  assert.equal((await cluster.get("/cfg/old")).value, "kept");

  await find("searchbox").fill("/cfg/never");
  await press("Enter");
  await see("This key does not exist.");
}

run([
  previousVersionSurvivesACompaction,
  deletedKeyHasAHistory,
  historySpansDeletions,
  deletedKeyIsOpenedByName,
]);
