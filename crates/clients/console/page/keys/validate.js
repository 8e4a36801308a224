// Detects an edit that turns valid JSON or YAML into invalid text.
//
// The browser parses JSON, and the console's server parses YAML. Almost any text is a valid YAML
// scalar, so a value counts as YAML only if its key or its lines look like YAML.

import * as api from "../api.js";
import { codeOf } from "./source.js";

const YAML_LINE = /^(?:---$|- |["']?[\w./-]+["']?:(?: |$))/m;

/**
 * Returns a warning if `before` is valid JSON or YAML and `after` is not, or else "".
 * @param {string} key
 * @param {string} before
 * @param {string} after
 */
export async function syntaxWarning(key, before, after) {
  if ((/\.json$/i.test(key) || /^\s*[{[]/.test(before)) && !jsonError(before)) {
    const error = jsonError(after);
    return error && `The value was valid JSON, but your edit is not: ${error}`;
  }
  if (!/\.ya?ml$/i.test(key) && !YAML_LINE.test(before)) return "";
  try {
    const error = await yamlError(after);
    if (!error || (await yamlError(before))) return "";
    return `The value was valid YAML, but your edit is not: ${error}`;
  } catch (error) {
    return `The edit could not be checked as YAML: ${/** @type {Error} */ (error).message}`;
  }
}

/** @param {string} text */
function jsonError(text) {
  try {
    JSON.parse(text.replace(/^\ufeff/, ""));
    return "";
  } catch (error) {
    return /** @type {Error} */ (error).message;
  }
}

/** @param {string} text */
async function yamlError(text) {
  try {
    await api.send("validate?format=yaml", text);
    return "";
  } catch (error) {
    if (codeOf(error) !== api.Code.INVALID_ARGUMENT) throw error;
    return /** @type {Error} */ (error).message;
  }
}
