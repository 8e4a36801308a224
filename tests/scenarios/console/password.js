// A new password for a user without one, which quoin rejects and etcd ignores.

const { cluster, run } = require("./browser.js");
const { enableAuth, signIn } = require("./steps.js");

async function seed() {
  await cluster.call("auth/user/add", { name: "batch", options: { no_password: true } });
  await enableAuth();
}

async function changeIsReportedAsFailed(ui) {
  const { page, see, go, click } = ui;
  await signIn(ui);
  await go("Users and roles");
  const row = page.locator("tr", { hasText: "batch" });
  await row.getByRole("button", { name: "Change password" }).click();

  await page.getByLabel("Password", { exact: true }).fill("new");
  await page.getByLabel("Repeat the password").fill("new");
  await click("Change password");
  await see(/added without a password,? and cannot get one/, "dialog");
}

seed().then(() => run([changeIsReportedAsFailed]));
