// Opens the console of a cluster that has already lost its quorum.

const { run } = require("./browser.js");

async function nextSteps({ see, screenshot }) {
  await see("etcdutl recover", ".steps");
  await see(/m1.*No leader.*quoin \d/, "tr");
  await screenshot("outage", "light");
}

run([nextSteps]);
