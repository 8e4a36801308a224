// The overview and the charts of a read-only console, on a cluster of three members. PIDS has the
// process IDs of the second and the third, which are killed in the end.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { cluster, run } = require("./browser.js");

const SYNCS = "etcd_disk_wal_fsync_duration_seconds";

async function header({ see }) {
  const status = await cluster.call("maintenance/status");
  const id = BigInt(status.header.cluster_id).toString(16);
  await see(new RegExp(`^cluster ${id}, (not signed in|no user)$`), "#target");
}

async function readOnly({ find, see, go }) {
  await go("Keys");
  await see("1 key");
  assert.equal(await find("button", /New key|Edit|Delete$/).count(), 0);
  await go("Limits");
  await see("There are none.");
  assert.equal(await find("button", "Add limit").count(), 0);
}

async function metricsAndOverview({ page, find, see, go, audit, screenshot, checkPhoneWidth }) {
  await go("Metrics");
  await see(/Puts[1-9]/, ".chart");
  await see(/Memory[\d.]+ MB/, ".chart");
  await see(/Log syncp50[\d.]+ msp99[\d.]+ ms/, ".chart");
  await see(/^[\d.]+ MB[\d.]+ MB0 B$/, ".value-axis");
  await see(/^(\d\d:\d\d:\d\d){3}$/, ".time-axis");
  await checkPhoneWidth();
  await audit();
  await go("Overview");
  await see("Healthy");
  await see(/Leaderm\d/, ".tiles");
  await see(/Keys1revision/, ".tiles");
  await see(/m3.*\d+ entr.*B(quoin )?\d/, "tr");
  await see("also checks certificates");
  assert.equal(await page.locator(".findings .bad").count(), 0);
  await see("This member makes no backups.");
  await audit();
  await screenshot("overview", "light");
  const background = () => page.evaluate("getComputedStyle(document.body).backgroundColor");
  const light = await background();
  await find("combobox", "Theme").selectOption("Dark");
  assert.notEqual(await background(), light);
  await find("combobox", "Theme").selectOption("System");
}

async function recentHistory({ page, find, see, go }) {
  // A member whose clock is far from the browser's. In ten seconds it synced 100 times: 50 times
  // within 1 s, and 50 times within 1 to 3 s.
  const buckets = (counts) =>
    [1, 3, "+Inf"].map((le, at) => `${SYNCS}_bucket{le="${le}"} ${counts[at]}`).join("\n");
  const samples = [
    { unix_ms: 10_000, text: `etcd_mvcc_put_total 0\n${buckets([7, 7, 7])}` },
    { unix_ms: 20_000, text: `etcd_mvcc_put_total 900000\n${buckets([57, 107, 107])}` },
  ];
  const json = { now_unix_ms: 300_000, samples };
  await page.route("**/metrics/recent", (route) => route.fulfill({ json }));
  await go("Metrics");
  await page.reload();
  await find("img", /^Peak 90,000\/s/).waitFor();
  await find("img", /^Peak 2,960 ms/).waitFor();
  await page.unrouteAll({ behavior: "wait" });
  await go("Overview");
  await see("Healthy");
}

async function backups({ page, see }) {
  // A member whose clock is far from the browser's, with backups that stopped hours ago.
  const headers = { date: new Date(100_000 * 1000).toUTCString() };
  const body = [
    "quoin_backup_last_snapshot_timestamp_seconds 89200",
    "quoin_backup_last_shipped_timestamp_seconds 92800",
    "quoin_backup_last_verified_timestamp_seconds 0",
    "quoin_backup_shipped_revision 1.234e+03",
    "quoin_backup_failures_total 7",
  ].join("\n");
  await page.route("**/metrics", (route) => route.fulfill({ headers, body }));
  await see(/snapshot3 h 0 min agoLast.*2 h 0 min ago, too old.*Not yet.*1,234.*start7/);
  await page.unrouteAll({ behavior: "wait" });
}

async function faults(ui) {
  const { see, go } = ui;
  const [second, third] = process.env.PIDS.split(",").map(Number);
  const alarm = { memberID: 1, alarm: "NOSPACE" };
  await cluster.call("maintenance/alarm", { ...alarm, action: "ACTIVATE" });
  await see("NOSPACE", "#problem");
  await see(/etcdctl --endpoints=\S+ alarm disarm/, ".findings");
  await cluster.call("maintenance/alarm", { ...alarm, action: "DEACTIVATE" });
  process.kill(third, "SIGKILL");
  await see("1 member unreachable");
  await see(/m3.*Unreachable/, "tr");
  await see("m3 is down", ".findings");
  process.kill(second, "SIGKILL");
  await see("No leader", "#health");
  await see("lost its quorum", ".findings");
  await ui.audit();
  await go("Keys");
  await see("1 key");
}

async function main() {
  await cluster.put("/config/clock", Date());
  // A client writes in the background, so that the charts have something to show.
  let isWriting = true;
  const writing = (async () => {
    while (isWriting) await Promise.all([cluster.put("/config/clock", Date()), sleep(50)]);
  })();
  const stopWriting = async () => {
    isWriting = false;
    await writing;
  };
  await run([header, readOnly, metricsAndOverview, recentHistory, backups, stopWriting, faults]);
}

main();
