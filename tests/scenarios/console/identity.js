// Acts as the user alice, who may read and write `/app/`, on a writable console. IDENTITY says how:
//
//   password   The page asks for her password, and the member issues a JWT.
//   tool       `etcdctl console` has her JWT or certificate. TARGET is how the page describes that.
//   named      The browser presents a certificate with her name, which a member's gateway refuses.

const assert = require("node:assert/strict");
const { run } = require("./browser.js");
const steps = require("./steps.js");

const { confirm, expectEvents, open, signIn, startWatch } = steps;
const { IDENTITY, TARGET } = process.env;

async function signInForAJwt(ui) {
  await signIn(ui, "alice");
  await ui.see(/, user alice$/, "#target");
  const token = await ui.page.evaluate(() => sessionStorage.token);
  assert.equal(JSON.parse(Buffer.from(token.split(".")[1], "base64url")).username, "alice");
}

const toolNamesTheUser = ({ see }) => see(TARGET, "#target");

async function permissionsAreHers(ui) {
  const { find, see, click } = ui;
  await open(ui, "#/keys?key=/private");
  await see("Your roles do not allow reading this key.");

  await startWatch(ui, "/app/");
  await see("Watching");
  await open(ui, "#/keys?key=/app/color");
  await click("Edit");
  await find("textbox", "Value").fill(`written by ${process.pid}`);
  await confirm(ui, "Save");
  await ui.go("Watch");
  await expectEvents(ui, [`written by ${process.pid}`]);
}

/** A token with a wrong signature is rejected like an expired one. */
async function watchSurvivesARejectedJwt(ui) {
  await ui.page.evaluate(() => (sessionStorage.token += "AAAA"));
  await ui.see("Your sign-in has ended.");
  await signIn(ui, "alice");
  await ui.see("Watching");
  await expectEvents(ui, [`written by ${process.pid}`]);
}

const refusalNamesTheTool = ({ see }) => see("with a name. Use etcdctl console.", "#problem");

const FLOWS = {
  password: [signInForAJwt, permissionsAreHers, watchSurvivesARejectedJwt],
  tool: [toolNamesTheUser, permissionsAreHers],
  named: [refusalNamesTheTool],
};
run(FLOWS[IDENTITY]);
