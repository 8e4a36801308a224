// A watch while members of three fail, on `etcdctl console` with all three as endpoints.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { base64, run } = require("./browser.js");
const { ENDPOINTS, direct } = require("./director.js");
const { expectEvents, startWatch } = require("./steps.js");

const ATTEMPTS_MAX = 100;
const ATTEMPT_TIMEOUT_MS = 2000;
const PAUSE_MS = 200;

const written = [];
let leader;

/** Creates the next key exactly once, however often an election makes the request fail. */
async function write(member) {
  const value = `v${written.length}`;
  const key = base64(`/events/${value}`);
  const compare = [{ key, target: "CREATE", create_revision: 0 }];
  const success = [{ request_put: { key, value: base64(value) } }];
  const body = JSON.stringify({ compare, success });
  written.push(value);

  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const options = { method: "POST", body, signal: AbortSignal.timeout(ATTEMPT_TIMEOUT_MS) };
    const response = await fetch(`${ENDPOINTS[member]}/v3/kv/txn`, options).catch(() => undefined);
    if (response?.ok) return;
    await sleep(PAUSE_MS);
  }
  assert.fail(`member ${member} accepts no write`);
}

async function showMember({ page, find }, index) {
  const select = find("combobox", /^Endpoint/);
  await Promise.all([page.waitForEvent("load"), select.selectOption({ index })]);
}

async function endpointIsReadable({ page, find, see }) {
  await page.setViewportSize({ width: 1280, height: 740 });
  await see("Healthy");
  const missingWidth = await find("combobox", /^Endpoint/).evaluate((select) => {
    const natural = document.body.appendChild(select.cloneNode(true));
    natural.style.position = "absolute";
    const missing = natural.offsetWidth - select.offsetWidth;
    natural.remove();
    return missing;
  });
  assert.ok(missingWidth <= 0, `${missingWidth} pixels are cut off`);
}

async function metricsNameTheirMember(ui) {
  await ui.go("Metrics");
  await showMember(ui, 1);
  await ui.see(/^Member m2 [\da-f]+$/, "p");
  await ui.checkPhoneWidth();
}

async function watchSurvivesTheShownLeader(ui) {
  leader = Number(await direct("leader"));
  const follower = (leader + 1) % 3;
  await showMember(ui, leader);
  await startWatch(ui, "/events/");
  await ui.see("Watching");
  await write(follower);
  await expectEvents(ui, written);

  // These writes overlap with the leader's death and with the election.
  const killed = direct(`kill ${leader}`);
  for (let count = 0; count < 20; count++) await write(follower);
  await killed;
  await write(follower);
  await expectEvents(ui, written);
}

async function watchFollowsToAnotherEndpoint(ui) {
  await Promise.all([ui.page.waitForEvent("load"), ui.click(/^Show /)]);
  await write((leader + 1) % 3);
  await expectEvents(ui, written);
}

async function watchLeavesAFrozenMember(ui) {
  await direct(`start ${leader}`);
  const shown = Number(await ui.find("combobox", /^Endpoint/).inputValue());
  await direct(`freeze ${shown}`);
  await write(leader);
  await expectEvents(ui, written);
  assert.equal(await ui.page.locator(".gap").count(), 0);
}

run([
  ...[endpointIsReadable, metricsNameTheirMember, watchSurvivesTheShownLeader],
  ...[watchFollowsToAnotherEndpoint, watchLeavesAFrozenMember],
]);
