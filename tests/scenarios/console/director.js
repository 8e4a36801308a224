// Lets a flow stop and start members. tests/black_box/tools/console/director.rs carries that out.

const { once } = require("node:events");

/** The client URLs of the members. */
const ENDPOINTS = process.env.ENDPOINTS.split(",");

/** Returns the response to a request such as `kill 0`. */
async function direct(request) {
  console.log(`> ${request}`);
  const [line] = await once(process.stdin.ref().resume(), "data");
  // An open standard input would keep the process alive.
  process.stdin.pause().unref();
  return String(line).trim();
}

module.exports = { ENDPOINTS, direct };
