// Users, limits and members that protect or serve less than they seem to, on a writable console of
// a new cluster.

const assert = require("node:assert/strict");
const { cluster, run } = require("./browser.js");
const { confirm, enableAuth, put, signIn } = require("./steps.js");

const LIMITS = "__quoin/limits/";

async function seed() {
  await put("/team/a", "value");
  await cluster.call("auth/user/add", { name: "batch", options: { no_password: true } });
  await cluster.call("auth/role/add", { name: "team" });
}

async function submitLimit({ find, click }, kind, name, amounts = { Keys: "10" }) {
  await click("Add limit");
  await find("combobox", "Kind").selectOption(kind);
  await find("textbox", "Prefix or user name").fill(name);
  for (const [title, text] of Object.entries(amounts)) await find("textbox", title).fill(text);
  await click("Save");
}

const pressIn = ({ page }, row, name) =>
  page.locator("tr", { hasText: row }).getByRole("button", { name }).click();

async function disabledAuthenticationIsNamed(ui) {
  const { see, go } = ui;
  await go("Users and roles");
  await see("Authentication is off, so these users and roles restrict no client.");
  await pressIn(ui, "batch", "Change password");
  await see("cannot be tested", "dialog");
  await confirm(ui, "Cancel");

  await go("Limits");
  await see("Authentication is off, so the limits of users are not enforced");
  await submitLimit(ui, "user", "batch");
  await see("Authentication is off", "dialog");
  await confirm(ui, "Save anyway");
  await see("user batchNot enforced", "td");
  await ui.audit();
}

async function misspelledSubjectsAreQuestioned(ui) {
  for (const [kind, name, warning] of [
    ["user", "bacth", "The user bacth does not exist"],
    ["prefix", "/team/ ", "ends with a space"],
    ["prefix", "/team/*", "only keys that have the * too"],
    ["prefix", "/taem/", "No key starts with /taem/."],
  ]) {
    await submitLimit(ui, kind, name);
    await ui.see(warning, "dialog");
    assert.equal(await cluster.get(`${LIMITS}${kind}/${name}`), undefined);
    await confirm(ui, "Save anyway");
  }
  await ui.see("user bacthNo such user", "td");
  await ui.see("prefix /team/\\x20Check the prefix", "td");
}

async function permissionForAWildcardIsQuestioned(ui) {
  await ui.go("Users and roles");
  await pressIn(ui, "team", "Grant permission");
  await ui.find("textbox", "Key or prefix").fill("/team/*");
  await ui.click("Grant");
  await ui.see("only keys that have the * too", "dialog");
  await confirm(ui, "Cancel");
  await ui.go("Limits");
}

async function amountsAreExactAndUsageIsLive(ui) {
  const { see } = ui;
  const amounts = { Size: "1,234", Keys: "1,000", "Operations per second": "1234" };
  await submitLimit(ui, "prefix", "/team/", amounts);
  await see("12 B of 1,234 B1 of 1,0001,234/s", "tr");
  const { value } = await cluster.get(`${LIMITS}prefix//team/`);
  assert.equal(value, '{"bytes":1234,"keys":1000,"rate":1234}');

  await put("/team/b", "value");
  await see("2 of 1,000", "td");
}

async function limitConflictKeepsTheAmounts(ui) {
  const { find, see, click } = ui;
  await pressIn(ui, "1,234/s", "Edit");
  await find("textbox", "Operations per second").fill("1");
  await put(`${LIMITS}prefix//team/`, '{"keys":7}');
  await click("Save");
  await see("It is: Keys 7.", "dialog");
  await confirm(ui, "Overwrite");

  const { value } = await cluster.get(`${LIMITS}prefix//team/`);
  assert.equal(value, '{"bytes":1234,"keys":1000,"rate":1}');
}

async function exceededRateIsShown({ page, see }) {
  // A rejection shows for one poll, so each poll causes more of them.
  const flood = () => Promise.allSettled([1, 2, 3, 4, 5].map(() => cluster.get("/team/a")));
  await page.route("**/metrics", (route) => flood().then(() => route.continue()));
  await see(/\/s over the rate/, "td");
  await page.unrouteAll({ behavior: "wait" });
}

async function noticesEndWithAuthentication(ui) {
  const { page, see } = ui;
  await enableAuth();
  await signIn(ui);
  await see(/^user batch$/, "td");
  assert.equal(await page.getByText("Authentication is off").count(), 0);
}

async function withdrawnMemberIsMarked({ page, see, go }) {
  await page.route("**/quoin/assess", async (route) => {
    const json = await (await route.fetch()).json();
    json.evidence[0].obstacle_to_serving = "disk-stalled";
    await route.fulfill({ json });
  });
  await go("Overview");
  await see("Refuses clientsdisk-stalled", "td");
  await page.unrouteAll({ behavior: "wait" });
}

seed().then(() =>
  run([
    ...[disabledAuthenticationIsNamed, misspelledSubjectsAreQuestioned],
    ...[permissionForAWildcardIsQuestioned, amountsAreExactAndUsageIsLive],
    ...[limitConflictKeepsTheAmounts, exceededRateIsShown, noticesEndWithAuthentication],
    withdrawnMemberIsMarked,
  ]),
);
