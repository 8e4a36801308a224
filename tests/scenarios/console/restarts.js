// Restarts and an outage with authentication, on a writable console in a cluster of three.

const assert = require("node:assert/strict");
const { run } = require("./browser.js");
const { ENDPOINTS, direct } = require("./director.js");
const steps = require("./steps.js");

const { PASSWORD, authenticate, confirm, expectEvents, put, signIn, startWatch } = steps;

async function signInAgain({ page, see, press }) {
  await see("Your sign-in has ended. That happens when the member restarts", ".sign-in");
  await page.getByLabel("Password").fill(PASSWORD);
  await press("Enter");
  await see(/, user root$/, "#target");
}

async function watchSurvivesARestart(ui) {
  await signIn(ui);
  await startWatch(ui, "/team/");
  await ui.see("Watching");
  await put("/team/a", "before");
  await expectEvents(ui, ["before"]);

  await direct("stop 0");
  await direct("start 0");
  await authenticate();
  await put("/team/a", "after");

  await signInAgain(ui);
  await expectEvents(ui, ["before", "after"]);
}

/** The watch learns of the restart before the polls do. */
async function watchSurvivesALongOutage(ui) {
  const polls = /\/(metrics|maintenance\/status|member\/list)$/;
  await ui.page.route(polls, (route) => route.abort());
  await ui.see("No connection", "#health");
  await direct("stop 0");
  await direct("start 0");
  await authenticate();
  await put("/team/a", "later");

  await ui.see("Sign in", "h1");
  await ui.page.unroute(polls);
  await signInAgain(ui);
  await expectEvents(ui, ["before", "after", "later"]);
}

async function commandsNameTheUser(ui) {
  const { find, see, go, click } = ui;
  await put("/doomed/key", "");
  await go("Keys");
  await find("treeitem", /^\/doomed\//).click();
  await see("/doomed/", "h2");
  await click("Delete prefix");
  await find("textbox", /to confirm/).fill("/doomed/");
  await confirm(ui, "Delete");
  await see(`etcdctl --endpoints=${ENDPOINTS[0]} --user=root undo`, ".command");
}

async function stoppedMemberPointsToTheOthers({ page, find, see, go, audit }) {
  await go("Overview");
  await see("Healthy");
  await direct("kill 0");
  await see(/m1.*Unreachable/, "tr");
  await see(new RegExp(`m2.*Unknown.*${ENDPOINTS[1]}`), "tr");
  assert.equal(await find("link", ENDPOINTS[2]).getAttribute("href"), `${ENDPOINTS[2]}/console/`);

  const commands = await page.locator("code", { hasText: "diagnose" }).allTextContents();
  assert.equal(commands.length, 2);
  for (const command of commands) {
    const [, urls] = command.match(/--endpoints=(\S+)/);
    assert.deepEqual(urls.split(",").sort(), ENDPOINTS.slice(1).sort());
  }
  await audit();
  await direct("start 0");
}

/** The page gets a read-only token, and must replace it after a restart and after the outage. */
async function outageAsksForThePasswordOnce(ui) {
  const { page, see, go, click } = ui;
  await page.evaluate(() => delete sessionStorage.token);
  await page.reload();
  await see("Sign in", "h1");
  for (const member of [1, 2]) await direct(`kill ${member}`);
  await signIn(ui);
  await see("No leader", "#health");

  await direct("kill 0");
  await see("No connection", "#health");
  await direct("spawn 0");
  await see("No leader", "#health");

  await go("Users and roles");
  await see("only while the cluster has a quorum");
  await direct("start 1");
  await see("root", "tr");

  await click("Add role");
  await ui.find("textbox", "Name").fill("after-the-outage");
  await confirm(ui, "Add");
  await see("after-the-outage", "tr");
}

async function findingsSayThatWritesWork({ see, go }) {
  await go("Overview");
  await see("m3 is down", ".findings");
  await see("writes still work", ".findings");
}

async function keysRecoverAfterAnOutage(ui) {
  const { page, see } = ui;
  await page.route(/\/(v3|metrics)/, (route) => route.abort());
  await see("No connection", "#health");
  await steps.open(ui, "#/keys?key=/team/a");
  await see("does not respond", ".detail");

  await page.unroute(/\/(v3|metrics)/);
  await see("later", "pre");
  await see(/^1 key$/, "[role=status]");
}

steps
  .enableAuth()
  .then(() =>
    run([
      ...[watchSurvivesARestart, watchSurvivesALongOutage],
      ...[commandsNameTheUser, stoppedMemberPointsToTheOthers],
      ...[outageAsksForThePasswordOnce, findingsSayThatWritesWork, keysRecoverAfterAnOutage],
    ]),
  );
