// A watch across navigation, restarts, compactions and restores, on the console of a single member.

const assert = require("node:assert/strict");
const { base64, run } = require("./browser.js");
const { direct } = require("./director.js");
const { compact, expectEvents, put, startWatch, stopWatch } = require("./steps.js");

async function watchOutlivesItsLinks(ui) {
  const { page, find, see } = ui;
  await startWatch(ui, "/team/");
  await see("Watching");
  await put("/team/a", "one");
  await find("link", "/team/a").click();
  await see("one", "pre");

  await put("/team/a", "two");
  await page.goBack();
  await expectEvents(ui, ["one", "two"]);

  await page.reload();
  await expectEvents(ui, ["one", "two"]);
}

async function watchReconnects(ui) {
  const { page, see } = ui;
  await direct("kill 0");
  await see(/^Reconnecting The watch continues at revision \d+\.$/, ".events [role=status]");
  assert.equal(await page.locator(".events .notice").count(), 0);

  await direct("start 0");
  await put("/team/a", "three");
  await expectEvents(ui, ["one", "two", "three"]);
  await see("Watching");
}

async function compactionIsAnnounced(ui) {
  const { find, see, go } = ui;
  await go("Overview");
  const missed = await put("/team/a", "missed");
  const compacted = await compact();
  const last = await put("/team/a", "four");

  await go("Watch");
  await see(`any events from revision ${missed} to ${compacted - 1} are missing`, ".gap");
  await expectEvents(ui, ["one", "two", "three", "four"]);
  await ui.audit();
  await stopWatch(ui);
  assert.equal(await find("textbox", "From revision").inputValue(), String(last + 1));
}

async function newPrefixStartsEmpty(ui) {
  await startWatch(ui, "/other/");
  await ui.see("Watching");
  await put("/other/a", "other");
  await expectEvents(ui, ["other"]);
  assert.equal(await ui.page.locator(".gap").count(), 0);
  await stopWatch(ui);
}

async function mistypedInputIsReported(ui) {
  await startWatch(ui, "/other/", 99999);
  await ui.see("Revision 99999 is in the future.");

  await startWatch(ui, "/other/*");
  await ui.see("matches only keys that have the * too");
  await stopWatch(ui);
}

/** The connection breaks after the first of a revision's two events. */
async function splitRevisionIsShownOnce(ui) {
  const { page } = ui;
  const mod_revision = String(await put("/elsewhere", ""));
  const event = (value) => ({ kv: { key: base64("/split"), value: base64(value), mod_revision } });
  const results = [
    { events: [event("first")], fragment: true },
    { events: [event("first"), event("second")] },
  ];
  const line = () => `${JSON.stringify({ result: results.shift() })}\n`;
  await page.route("**/v3/watch", (route) => route.fulfill({ body: line() }), { times: 2 });
  // The check for a restore reads the last event's key.
  const isCheck = (route) => route.request().postDataJSON().revision;
  const json = { kvs: [event("first").kv] };
  await page.route("**/kv/range", (it) => (isCheck(it) ? it.fulfill({ json }) : it.fallback()));

  await startWatch(ui, "/split", mod_revision);
  await expectEvents(ui, ["first", "second"]);
  await stopWatch(ui);
  await page.unroute("**/kv/range");
}

/** In the second round, the restored cluster has passed the watch's position again. */
async function restoreIsAnnounced(ui) {
  const { see, click } = ui;
  for (const putsAfterRestore of [0, 5]) {
    await direct("save 0");
    await startWatch(ui, `/restored/${putsAfterRestore}`);
    await see("Watching");
    for (const value of ["a", "b", "c"]) await put(`/restored/${putsAfterRestore}`, value);
    await expectEvents(ui, ["a", "b", "c"]);
    await stopWatch(ui);

    await direct("restore 0");
    for (let at = 0; at < putsAfterRestore; at++) await put("/elsewhere", "");
    await click("Start");
    await see("history has been replaced", ".gap");
    await put(`/restored/${putsAfterRestore}`, "after");
    await expectEvents(ui, ["a", "b", "c", "after"]);
    await stopWatch(ui);
  }
}

run([
  ...[watchOutlivesItsLinks, watchReconnects, compactionIsAnnounced, newPrefixStartsEmpty],
  ...[mistypedInputIsReported, splitRevisionIsShownOnce, restoreIsAnnounced],
]);
