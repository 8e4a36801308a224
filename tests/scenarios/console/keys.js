// The key pages, on a writable console of a new single-member cluster without authentication.

const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { base64, cluster, run } = require("./browser.js");

const MARKUP = '<img src="//outside.test/x" onerror="alert(1)"><script>alert(2)</script>';
const HUGE = Buffer.alloc(1_400_000, Buffer.from([0, 0xff, 0x41]));
const POD = "/registry/pods/shop/checkout-7d9f";
/** 7fffffffffffff01, which a Number cannot hold. */
const LEASE = "9223372036854775553";

/** A length-delimited protobuf field of less than 16,384 bytes. */
function field(number, ...parts) {
  const body = Buffer.concat(parts.map((part) => Buffer.from(part)));
  const length = body.length < 128 ? [body.length] : [body.length | 128, body.length >> 7];
  return Buffer.from([(number << 3) | 2, ...length, ...body]);
}

function pod(release, phase) {
  const pair = (number, first, second) => field(number, field(1, first), field(2, second));
  const labels = [pair(11, "app", "checkout"), pair(11, "release", release)];
  const metadata = field(1, field(1, "checkout-7d9f"), field(3, "shop"), ...labels);
  const spec = field(2, pair(2, "checkout", `shop/checkout:${release}`), field(10, "node-2"));
  const object = field(2, metadata, spec, field(3, field(1, phase), field(6, "10.42.1.17")));
  return Buffer.concat([Buffer.from("k8s\0"), pair(1, "v1", "Pod"), object]);
}

async function seed() {
  for (let batch = 0; batch < 16; batch++) {
    const key = (at) => base64(`/jobs/${String(batch * 125 + at).padStart(5, "0")}`);
    const success = Array.from({ length: 125 }, (_, at) => ({ request_put: { key: key(at) } }));
    await cluster.call("kv/txn", { success });
  }
  await cluster.call("lease/grant", { ID: LEASE, TTL: 3000 });
  for (let ID = 1; ID < 30; ID++) await cluster.call("lease/grant", { ID, TTL: 1000 + ID });
  await cluster.put("/services/web", "10.0.0.7:80", LEASE);
  for (const [key, value] of [
    ["/config/app", "name: shop\nports: [80]\n"],
    ["/config/limits", '{"id":9007199254740993,"2":[],"1":{"text":"a, \\"b\\": {"}}'],
    ["/registry/pods/shop/cart-51c2", pod("1.0.0", "Running")],
    ["/registry/secrets/shop/tls", "k8s:enc:aescbc:v1:key1:\0"],
    [`/uploads/${MARKUP}`, MARKUP],
    [Buffer.from("/uploads/binary\xff\0", "latin1"), HUGE],
    ["/uploads/größe\u202egnp.exe", "\n".repeat(1_000_000)],
    ["/uploads/nested", "[".repeat(3000) + "]".repeat(3000)],
    [`/uploads/deep${"/a".repeat(100_000)}`, "at the bottom"],
    [POD, pod("2.3.0", "Pending")],
    [POD, pod("2.4.0", "Pending")],
    [POD, pod("2.4.1", "Running")],
  ]) {
    await cluster.put(key, value);
  }
}

async function openKey({ find, press, see }, query) {
  await find("searchbox", "Search keys").fill(query);
  await find("treeitem", new RegExp(query.replace(/[()]/g, "\\$&"))).waitFor();
  await see("1 key found");
  await find("tree", "Keys").focus();
  await press("Enter");
}

/** Opens a key by its link, which also clears the search. */
async function linkTo({ page, see }, key) {
  await page.evaluate((key) => (location.hash = `#/keys?key=${key}`), key);
  await see(key.split("/").at(-1), "[aria-selected=true]");
}

async function download({ page, click }, name) {
  const [file] = await Promise.all([page.waitForEvent("download"), click(name)]);
  return readFileSync(await file.path());
}

/** Returns the routes below `/v3/kv` and `/v3/quoin` that read keys during `work`. */
async function readsDuring(page, work) {
  const reads = [];
  const note = (request) => reads.push(...(request.url().match(/(range|browse|search)$/g) ?? []));
  page.on("request", note);
  await work();
  page.off("request", note);
  return reads;
}

async function treeByKeyboard({ page, find, see, go, press }) {
  await go("Keys");
  await see("2,011 keys");
  await see(/^\/jobs\/2,000/, "[role=treeitem]");
  await see(/^\/uploads\/5/, "[role=treeitem]");
  await find("tree", "Keys").focus();
  await press("ArrowDown", "ArrowRight");
  await see("00000", "[role=treeitem]");
  await press("End", "ArrowUp", "ArrowUp", "ArrowUp");
  await see("Load more", ".active");
  await press("Enter");
  await see("00500", ".active");
  await press("Enter");
  await see("/jobs/00500", "h2");
  await see("The value is empty.");
  assert.ok((await find("treeitem").count()) < 60, "only the visible rows exist");
  await press("ArrowLeft", "ArrowLeft");
  assert.equal(await find("treeitem").count(), 5);
  await find("searchbox").fill("JOBS/012");
  await see("100 keys found");
  await find("searchbox").fill("/");
  await see("500 keys found so far");
  await find("tree", "Keys").focus();
  await press("End", "Enter");
  await see("1,000 keys found so far");
  // The key is beyond the first page of its folder.
  await linkTo({ page, see }, "/jobs/01999");
  await find("treeitem", "Show from the start").click();
  await see("00000", "[role=treeitem]");
}

async function treeOutlivesTheView({ page, see, go, audit }) {
  await go("Watch");
  const reads = await readsDuring(page, async () => {
    await go("Keys");
    await see("2,011 keys");
    await see("/jobs/01999", "h2");
    await see("00000", "[role=treeitem]");
  });
  assert.deepEqual(reads.sort(), ["browse", "range"]);
  await audit();
}

async function stoppedSearch({ page, find, see, click }) {
  const json = { next: base64("/jobs/01000") };
  const pages = [(route) => route.fulfill({ json }), () => {}];
  await page.route("**/quoin/search", (route) => pages.shift()(route), { times: 2 });
  const isSecondPage = (request) => request.postData()?.includes(json.next);
  await Promise.all([page.waitForRequest(isSecondPage), find("searchbox").fill("999")]);
  await see("/jobs/01000", ".progress");
  await click("Stop");
  await see("0 keys found, stopped");
  await find("treeitem", "Search further").click();
  await see("1 key found");
  await see("/jobs/01999", "[role=treeitem]");
}

async function values(ui) {
  const { see, click } = ui;
  await openKey(ui, "limits");
  await see('{ "id": 9007199254740993, "2": [], "1": { "text": "a, \\"b\\": {" }}', "pre");
  await click("Hex");
  await see("000000 7b 22 69 64", "pre");
  await openKey(ui, "secrets");
  await see("encrypted by Kubernetes (aescbc:v1:key1)");
  await linkTo(ui, POD);
  await see("image: shop/checkout:2.4.1", "pre");
}

async function history({ page, find, see, click, audit, screenshot }) {
  await click("History");
  await see("3 versions");
  await see("checkout:2.4.0", "del");
  const added = (await page.locator("ins").allInnerTexts()).map((line) => line.split(" ").at(-1));
  assert.deepEqual(added, ['"2.4.1"', "shop/checkout:2.4.1", "Running"]);
  await audit();
  await screenshot("history", "dark");
  await find("combobox", "From").selectOption({ index: 2 });
  await see("checkout:2.3.0", "del");
  await cluster.call("kv/compaction", { revision: (await cluster.get(POD)).mod_revision - 1 });
  await click("History");
  await see("Older versions have been compacted.");
  await see("2 versions");
}

async function hostileKeysAndValues(ui) {
  const { page, see } = ui;
  await openKey(ui, "alert(1)");
  await see(MARKUP, "h2");
  await see(MARKUP, "pre");
  assert.equal(await page.locator("main img, main script").count(), 0);
  await assert.rejects(page.evaluate("document.body.innerHTML = '<b>'"), /TrustedHTML/);
  for (const [query, title] of [
    ["größe", "größe\\u{202e}gnp.exe"],
    ["nested", "nested"],
    ["binary", "binary\\xff\\x00"],
  ]) {
    await openKey(ui, query);
    await see(title, "h2");
    await see("Only the beginning is shown");
  }
  assert.ok(HUGE.equals(await download(ui, "Download")));
  await openKey(ui, "deep");
  await see("at the bottom", "pre");
}

async function watch({ page, find, see, go, click, audit }) {
  await go("Watch");
  await find("textbox", "Prefix").fill("/jobs/");
  await find("textbox", "From revision").fill("2");
  await click("Start");
  await see("has been compacted");
  await click("Stop");
  await find("textbox", "From revision").fill("");
  await click("Start");
  await see("Watching");
  await cluster.put("/services/elsewhere", "not watched");
  await cluster.put("/jobs/00001", MARKUP);
  await see(MARKUP, "td");
  await click("Stop");
  await cluster.call("kv/deleterange", { key: base64("/jobs/00002") });
  await click("Start");
  await see("Delete", "td");
  await see("2 events");
  await audit();
  await cluster.call("kv/deleterange", { key: base64("/jobs/01"), range_end: base64("/jobs/02") });
  await see("1,002 events");
  assert.equal(await page.locator("tbody tr").count(), 200);
}

async function leases({ page, find, see, go, click, audit }) {
  await go("Leases");
  await see("30 leases, page 1 of 2");
  await click("Next");
  await see("page 2 of 2");
  await audit();
  await find("searchbox").fill("7fffffffffffff01");
  await see("1 lease,");
  const remaining = await find("timer").innerText();
  assert.match(remaining, /^4\d min/);
  await find("timer").filter({ hasNotText: remaining }).waitFor();
  await page.getByText("Show keys").click();
  await see("/services/web", "details");
  await cluster.call("lease/revoke", { ID: LEASE });
  await see("0 leases");
}

async function invalidEdits(ui) {
  const { find, see, click } = ui;
  await linkTo(ui, "/config/limits");
  await click("Edit");
  await find("textbox", "Value").fill('{"id":1,}');
  await click("Save");
  await see("was valid JSON", "dialog");
  assert.match((await cluster.get("/config/limits")).value, /9007199254740993/);
  await click("Save anyway");
  await see('{"id":1,}', "pre");

  await linkTo(ui, "/config/app");
  await click("Edit");
  await find("textbox", "Value").fill("name: shop\nports: a: b\n");
  await click("Save");
  await see(/was valid YAML.*line 2/, "dialog");
  await find("textbox", "Value").fill("name: store\n");
  await click("Save");
  await see("name: store", "pre");
}

async function unsavedEdits({ page, find, see, click, press }) {
  const mayUnload = () =>
    page.evaluate(() => dispatchEvent(new Event("beforeunload", { cancelable: true })));
  await click("Edit");
  assert.ok(await mayUnload());
  await find("textbox", "Value").fill("unsaved");
  assert.ok(!(await mayUnload()));
  for (const leave of [() => click("Cancel"), () => press("Escape"), () => page.goBack()]) {
    await leave();
    await see("Discard your changes?", "dialog");
    await click("Cancel");
    await find("dialog", "Discard your changes?").waitFor({ state: "detached" });
    assert.equal(await find("textbox", "Value").inputValue(), "unsaved");
  }
  await click("Cancel");
  // Dismisses the question and leaves again within one frame.
  await find("button", "Cancel").evaluateAll((all) => all.reverse().forEach((it) => it.click()));
  await click("Discard");
  await find("dialog").first().waitFor({ state: "detached" });
  assert.ok(await mayUnload());
  assert.equal((await cluster.get("/config/app")).value, "name: store\n");
}

async function deletedKeys({ page, find, see, click, audit }) {
  for (const ID of [101, 102]) await cluster.call("lease/grant", { ID, TTL: 3000 });
  await cluster.put("/gone/expired", "lock", 101);
  await cluster.put("/gone/leased", "address", 102);
  await cluster.put("/gone/raced", "old");
  await cluster.call("kv/deleterange", { key: base64("/gone/"), range_end: base64("/gone0") });
  await cluster.call("lease/revoke", { ID: 101 });
  const restore = async (key, question) => {
    await find("treeitem", key).click();
    await see(key, "h2");
    await click("Restore");
    await see(question, "dialog");
    await click("Restore");
  };
  await click("Deleted");
  await see("3 deleted keys found");
  await restore("/gone/leased", "attached to lease 66 again");
  await see("2 deleted keys found");
  assert.equal((await cluster.get("/gone/leased")).lease, "102");

  await restore("/gone/expired", "has expired");
  await audit();
  assert.equal(await cluster.get("/gone/expired"), undefined);
  await find("checkbox", "Restore it as a permanent key").check();
  await click("Restore");
  await see("1 deleted key found");
  const { value, lease } = await cluster.get("/gone/expired");
  assert.deepEqual([value, lease], ["lock", undefined]);

  await find("treeitem", "/gone/raced").click();
  await see("old", "pre");
  await click("Restore");
  await see("Restore the value", "dialog");
  await cluster.put("/gone/raced", "theirs");
  await click("Restore");
  await see("already exists", "dialog");
  await page.keyboard.press("Escape");
  assert.equal((await cluster.get("/gone/raced")).value, "theirs");
  await click("Live");
}

async function summaryOfMatches({ find, see, click }) {
  const remove = find("button", "Delete prefix");
  await find("textbox", "Prefix").fill("/gone/");
  await click("Summary");
  await see(/^\/gone\/.*Live keys3/, ".heading");
  await remove.waitFor();
  await click("Deleted");
  await remove.waitFor({ state: "hidden" });
  await click("Live");
  await remove.waitFor();
  await find("searchbox").fill("raced");
  await remove.waitFor({ state: "hidden" });
  await find("searchbox").fill("");
  await find("textbox", "Prefix").fill("");
  await click("Reload");
  await see("All keys", "h2");
}

async function prefixExportAndDelete(ui) {
  const { find, see, click } = ui;
  const { header } = await cluster.put(Buffer.from("/gone/\xff", "latin1"), Buffer.from([0xfe]));
  await click("Reload");
  await find("treeitem", /^\/gone\/ 4/).click();
  await see("/gone/", "h2");
  assert.deepEqual(String(await download(ui, "Export")).split("\n"), [
    `{"format":"quoin-export","version":1,"revision":${header.revision}}`,
    '{"key":"/gone/expired","value":"lock"}',
    '{"key":"/gone/leased","value":"address","lease":"66"}',
    '{"key":"/gone/raced","value":"theirs"}',
    '{"key_base64":"L2dvbmUv/w==","value_base64":"/g=="}',
    '{"end":true,"keys":4}',
    "",
  ]);

  const confirm = async (text) => {
    await find("textbox", "Type /gone/ to confirm").fill(text);
    await click("Delete");
  };
  await click("Delete prefix");
  await see("Delete 4 live keys?", "dialog");
  await see("/gone/expired", "dialog li");
  await confirm("/gone");
  await see("Type /gone/ to confirm.", "[role=alert]");
  const { revision } = (await cluster.put("/gone/later", "unseen")).header;
  await confirm("/gone/");
  await see("Nothing was deleted", "dialog");
  await click("Cancel");
  await click("Delete prefix");
  await see("Delete 5 live keys?", "dialog");
  await confirm("/gone/");
  const revisions = `--rev=${revision} --unchanged-since=${Number(revision) + 1}`;
  await see(new RegExp(`etcdctl --endpoints=\\S+ undo --prefix ${revisions} /gone/`));
  await see("2,011 keys");
  await cluster.call("lease/revoke", { ID: 102 });

  await find("treeitem", /^\/jobs\//).click();
  await see("/jobs/", "h2");
  const lines = String(await download(ui, "Export")).split("\n");
  assert.equal(new Set(lines).size, 2003);
  assert.equal(lines.at(-2), '{"end":true,"keys":2000}');
}

async function phone(ui) {
  const { page, find } = ui;
  const desktop = page.viewportSize();
  await page.setViewportSize({ width: 375, height: 667 });
  await linkTo(ui, POD);
  await find("treeitem", "cart-51c2").click();
  await page.waitForFunction(() => {
    const line = document.querySelector("pre > div")?.getBoundingClientRect();
    return line && line.top > 0 && line.bottom < innerHeight && line.right <= innerWidth;
  });
  assert.equal(await page.evaluate("document.documentElement.scrollWidth"), 375);
  await page.setViewportSize(desktop);
}

/** etcd lacks `Browse` and `Search`, so the page uses range requests. */
async function withoutInspect(ui) {
  const { page, find, see, click } = ui;
  await page.route(/quoin\/(browse|search)/, (route) => route.fulfill({ status: 404 }));
  await page.goto(page.url().replace(/#.*/, "#/overview"));
  await page.reload();

  // A scan ends its page at a deadline, so a busy machine would show fewer entries.
  await page.evaluate(() => void (performance.now = () => 0));
  await treeByKeyboard(ui);
  await page.evaluate(() => delete performance.now);

  await click("Deleted");
  await see("cannot list deleted keys");
  await click("Live");
  await find("textbox", "Prefix").fill("/registry/");
  await click("Reload");
  await see(/^3 keys/, "[role=status]");
  await page.unrouteAll();
}

async function v2Keys({ page, find, see }) {
  const body = new URLSearchParams({ value: "grün" });
  const url = `${process.env.GATEWAY}/v2/keys/old/a%20b%3F`;
  assert.ok((await fetch(url, { method: "PUT", body })).ok);
  await page.getByRole("link", { name: /v2/ }).click();
  await find("treeitem", "/old/").click();
  await find("treeitem", "a b?").click();
  await see("grün", "pre");
}

seed().then(() =>
  run([
    ...[treeByKeyboard, treeOutlivesTheView, stoppedSearch, values, history, hostileKeysAndValues],
    ...[invalidEdits, unsavedEdits, deletedKeys, summaryOfMatches, prefixExportAndDelete, phone],
    ...[withoutInspect, watch, leases, v2Keys],
  ]),
);
