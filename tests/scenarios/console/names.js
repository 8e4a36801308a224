// Keys whose names are hard to tell apart, to link to or to find, on a writable console.

const assert = require("node:assert/strict");
const { run } = require("./browser.js");
const { confirm, open, put } = require("./steps.js");

const LONG = "x".repeat(2000);
const PERSIAN = "می\u200cخواهم";
const FAMILY = "👩\u200d👩\u200d👧";

/** Returns the heading of a key's page. */
async function headingOf(ui, key) {
  await put(key, "value");
  await ui.go("Overview");
  await open(ui, `#/keys?key=${encodeURIComponent(key)}`);
  await ui.see("value", "pre");
  return ui.page.locator(".detail h2").innerText();
}

async function similarNamesLookDifferent(ui) {
  for (const [key, expected] of [
    ["a b", "a b"],
    ["a  b", "a\\x20\\x20b"],
    ["a\u00a0b", "a\\xa0b"],
    ["a b\\x20", "a b\\x5cx20"],
    ["a\u200db", "a\\u{200d}b"],
    ["a b ", "a b\\x20"],
  ]) {
    assert.equal(await headingOf(ui, key), expected);
  }

  await ui.click("Delete");
  await ui.see("a b\\x20", "dialog");
  await confirm(ui, "Cancel");
}

async function longNamesKeepTheirEnd(ui) {
  assert.match(await headingOf(ui, `${LONG}-one`), /^x+…x+-one$/);
}

async function joinersInTextAreKept(ui) {
  for (const key of [PERSIAN, FAMILY]) assert.equal(await headingOf(ui, key), key);
}

async function linksNameAnyKey(ui) {
  const { page, find, see } = ui;
  await put("/日本/1", "typed");
  await open(ui, "#/keys?key=/日本/1");
  await see("typed", "pre");

  await put(Buffer.from("\xff?&+ %41", "latin1"), "binary");
  await ui.click("Reload");
  await find("treeitem", /^\\xff/).click();
  await see("binary", "pre");
  await page.reload();
  await see("binary", "pre");
}

async function searchIgnoresCaseInAnyScript({ page, find, see }) {
  for (const key of ["/Привет", "/Пока", "/ÄRGER", "/Örger", "/ΟΔΟΣ/1"]) await put(key, "");
  const searches = { пРИВ: "/Привет", ärg: "/ÄRGER", οδος: "/ΟΔΟΣ/1" };
  for (const [text, key] of Object.entries(searches)) {
    await find("searchbox").fill(text);
    await find("treeitem", key).waitFor();
    await see("1 key found");
    assert.equal(await page.getByRole("treeitem").count(), 1);
  }
}

run([
  ...[similarNamesLookDifferent, longNamesKeepTheirEnd, joinersInTextAreKept, linksNameAnyKey],
  searchIgnoresCaseInAnyScript,
]);
