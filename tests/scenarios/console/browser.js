// What the flows share. tests/black_box/tools/console.rs starts the servers and sets these variables:
//
//   LINK         the address of the console
//   GATEWAY      a member, to change the cluster behind the page's back
//   SCREENSHOTS  the directory for screenshots, if any are wanted
//   CERTIFICATE  the path of a client certificate for the browser, without `.pem` and `.key`

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const { LINK, GATEWAY, SCREENSHOTS, CERTIFICATE } = process.env;
const TIMEOUT_MS = 60_000;

const base64 = (bytes) => Buffer.from(bytes).toString("base64");

const cluster = {
  headers: {},
  async call(path, request = {}) {
    const options = { method: "POST", headers: this.headers, body: JSON.stringify(request) };
    const response = await fetch(`${GATEWAY}/v3/${path}`, options);
    if (!response.ok) assert.fail(`${path}: ${await response.text()}`);
    return response.json();
  },
  put(key, value, lease) {
    return this.call("kv/put", { key: base64(key), value: base64(value), lease });
  },
  async get(key) {
    const [found] = (await this.call("kv/range", { key: base64(key) })).kvs ?? [];
    return found && { ...found, value: Buffer.from(found.value, "base64").toString() };
  },
};

/**
 * Opens the console and runs steps on it. Fails on any uncaught error, native dialog, violation of
 * the content security policy or request to another origin.
 */
async function run(steps) {
  const executablePath = execSync("command -v chromium").toString().trim();
  const args = ["--disable-gpu", "--disable-lcd-text"];
  const browser = await chromium.launch({ executablePath, args });
  const viewport = { width: 1200, height: 740 };
  const files = { certPath: `${CERTIFICATE}.pem`, keyPath: `${CERTIFICATE}.key` };
  const clientCertificates = CERTIFICATE ? [{ origin: new URL(LINK).origin, ...files }] : [];
  const page = await browser.newPage({ viewport, ignoreHTTPSErrors: true, clientCertificates });
  page.setDefaultTimeout(TIMEOUT_MS);
  const faults = [];
  const origins = new Set();
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => faults.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("console", (line) => /Security Policy/.test(line.text()) && faults.push(line.text()));
  page.context().on("request", (request) => origins.add(new URL(request.url()).origin));
  try {
    await page.goto(LINK);
    for (const step of steps) {
      await step(driver(page));
      assert.deepEqual(faults, []);
      console.log(`ok ${step.name}`);
    }
    assert.deepEqual([...origins], [new URL(LINK).origin]);
  } catch (error) {
    console.error(faults, (await page.innerText("body")).slice(0, 2000));
    throw error;
  } finally {
    await browser.close();
  }
}

/** Controls are found by role and name, as a screen reader finds them. */
function driver(page) {
  const find = (role, name) => page.getByRole(role, { name, exact: true });
  const see = (text, within = "main") => page.locator(within, { hasText: text }).first().waitFor();
  return {
    page,
    find,
    see,
    click: (name) => find("button", name).last().click(),
    async go(name) {
      await find("link", name).click();
      await see(name, "h1");
    },
    async press(...keys) {
      for (const key of keys) await page.keyboard.press(key);
    },
    /** Runs all rules of the accessibility checker, and that for contrast in both themes. */
    async audit() {
      if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
      for (const [colorScheme, runOnly] of [["dark", "color-contrast"], ["light"]]) {
        await page.emulateMedia({ colorScheme });
        const check = async (options) => (await window.axe.run(options)).violations;
        const found = await page.evaluate(check, { runOnly, preload: false });
        const describe = ({ html, failureSummary }) => `${html}: ${failureSummary}`;
        assert.deepEqual(
          found.flatMap(({ nodes }) => nodes.map(describe)),
          [],
        );
      }
    },
    /** Checks that neither the page nor a table of records scrolls sideways on a phone. */
    async checkPhoneWidth() {
      const viewport = page.viewportSize();
      await page.setViewportSize({ width: 375, height: 700 });
      const overflow = (all) => all.filter((it) => it.scrollWidth > it.clientWidth).length;
      assert.equal(await page.locator("html, .records").evaluateAll(overflow), 0);
      await page.setViewportSize(viewport);
    },
    async screenshot(name, colorScheme) {
      if (!SCREENSHOTS) return;
      await page.emulateMedia({ colorScheme });
      await page.mouse.move(0, 0);
      await page.screenshot({ path: `${SCREENSHOTS}/console-${name}.png`, caret: "initial" });
    },
  };
}

module.exports = { base64, cluster, run };
