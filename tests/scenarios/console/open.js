// Keeps the overview open until the standard input ends.

const { once } = require("node:events");
const { run } = require("./browser.js");

const opened = ({ see }) => see("Healthy");

async function polledAgain({ page }) {
  await Promise.all([page.waitForResponse("**/metrics"), once(process.stdin.resume(), "end")]);
}

run([opened, polledAgain]);
