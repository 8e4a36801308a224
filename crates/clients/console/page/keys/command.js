// Suggests an `etcdctl` command for a prefix.

import * as api from "../api.js";
import { h, words } from "../dom.js";

/**
 * @param {string} text Ends with "use:".
 * @param {string} command
 * @param {string} prefix
 */
export function useCommand(text, command, prefix) {
  if (prefix.includes("\0")) {
    return h("p.notice", `${text} a client library. A command line cannot contain this prefix.`);
  }
  return [h("p", { role: "status" }, text), h("code.command", words(api.command(command)))];
}
