// Finds the holder of a lock from its key and from its lease, and the writer of a prefix.

const assert = require("node:assert/strict");
const { base64, cluster, run } = require("./browser.js");

const rowsOf = (page, name) => page.getByRole("table", { name }).locator("tbody tr");

/** Queues a contender, whose library is named after its lease. */
async function contend(lease) {
  cluster.headers = { "user-agent": `contender-${lease}`, connection: "close" };
  await cluster.call("lease/grant", { ID: lease, TTL: 600 });
  await cluster.put(`/lock/${lease}`, "", lease);
  cluster.headers = {};
}

async function keyLinksToItsQueue({ page, find, see, audit, checkPhoneWidth }) {
  for (const lease of [2, 1]) await contend(lease);
  await page.evaluate(() => (location.hash = "#/keys?key=/lock/1"));
  await find("link", "Clients of this key").click();

  await see("Holders of /lock/1");
  const rows = await rowsOf(page, "Holders").allInnerTexts();
  assert.equal(rows.length, 2);
  assert.match(rows[0], /Holds\s+\/lock\/2.*contender-2/s);
  assert.match(rows[1], /Waits\s+\/lock\/1.*contender-1/s);
  await audit();
  await checkPhoneWidth();
}

async function leaseLinksToItsRenewer({ page, find, go, see }) {
  await go("Leases");
  await find("link", "Who renews it").last().click();
  await see("Lease 2");
  assert.match(await rowsOf(page, "Renewer").innerText(), /ago.*contender-2/s);
}

async function prefixSelectsItsWriters({ page, go, see, audit }) {
  await go("Clients");
  await see("Chrome");
  await audit();

  cluster.headers = { "user-agent": "<b>runaway</b>", connection: "close" };
  const write = () => cluster.call("kv/put", { key: base64("/runaway/a") });
  const writing = setInterval(write, 200);
  try {
    await page.getByLabel("Key prefix").fill("/runaway/");
    await page.keyboard.press("Enter");
    await page.getByText("Chrome").first().waitFor({ state: "detached" });
    await see("<b>runaway</b>");
  } finally {
    clearInterval(writing);
  }
}

run([keyLinksToItsQueue, leaseLinksToItsRenewer, prefixSelectsItsWriters]);
