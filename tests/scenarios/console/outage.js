// Opens the console of a cluster that has already lost its quorum.

const { run } = require("./browser.js");

async function nextSteps({ see, screenshot }) {
  await see(/^context prod, user root$/, "#target");
  await see("etcdutl recover", ".steps");
  await see(/m1.*No leader.*quoin \d/, "tr");
  await screenshot("outage", "light");
}

/** The first endpoint is down. */
async function liveEndpointIsOffered({ find, see, click }) {
  await find("combobox", /^Endpoint/).selectOption({ index: 0 });
  await see("No connection", "#health");
  await click(/^Show /);
  await see("No leader", "#health");
}

run([nextSteps, liveEndpointIsOffered]);
