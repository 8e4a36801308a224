// Finding and revoking leases whose keys change, on a writable console.

const assert = require("node:assert/strict");
const { cluster, run } = require("./browser.js");
const { confirm, open, put, remove } = require("./steps.js");

async function seed() {
  for (const ID of [0xa, 0xab, 0x1a]) await cluster.call("lease/grant", { ID, TTL: 3000 });
  await put("/first", "", 0xa);
  for (let at = 10; at < 40; at++) await put(`/workers/${at}`, "", 0xab);
}

async function leaseIsFoundByKey({ page, find, see, go, click }) {
  await go("Leases");
  await see("3 leases");
  await find("searchbox").fill("/workers/2");
  await see("1 lease,");
  await see(/^ab/, "td");

  await page.getByText("Show keys").click();
  await see("30 keys in all");
  await click("Show more");
  await find("link", "/workers/39").waitFor();
}

async function linkShowsOneLease(ui) {
  const { page, see } = ui;
  await open(ui, "#/leases?id=a");
  await see("1 lease,");
  await page.getByText("Show keys").click();
  await see("/first", "details");
}

async function openListFollowsTheLease({ find }) {
  await put("/second", "", 0xa);
  await remove("/first");
  await find("link", "/second").waitFor();
  await find("link", "/first").waitFor({ state: "detached" });
}

async function revokeDeletesOnlyTheShownKeys(ui) {
  const { see, click } = ui;
  await click("Revoke");
  await see("This deletes 1 key:/second", "dialog");
  await ui.audit();

  await put("/third", "unseen", 0xa);
  await click("Revoke");
  await see("keys have changed", "dialog");
  await see("This deletes 2 keys:/second/third", "dialog");
  assert.ok(await cluster.get("/third"));

  await confirm(ui, "Revoke");
  await see("0 leases");
  assert.equal(await cluster.get("/third"), undefined);
}

const finding = [leaseIsFoundByKey, linkShowsOneLease];
seed().then(() => run([...finding, openListFollowsTheLease, revokeDeletesOnlyTheShownKeys]));
