// A value as text, JSON, hexadecimal or an object of Kubernetes.

import { decodeKubernetes } from "./api.js";
import { hexDump, toArray, toPlainText, toText, visible } from "./bytes.js";
import { button, choices, empty, h, load, scrolling } from "./dom.js";

// What is put on the page of one value. Laying out more would freeze the tab.
const LINES_MAX = 2000;
const CHARACTERS_MAX = 100_000;
const HEX_BYTES_MAX = 16 << 10;
/** UTF-8 with a larger share of control characters is probably binary. */
const CONTROL_SHARE_MAX = 0.1;
/** As in src/decode.rs. */
const DECODED_BYTES_MAX = 64 << 10;

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|[^\s{}[\],:"]+/g;
/** A line of JSON or YAML: indentation, the name of a field if there is one, and the rest. */
const FIELD = /^( *(?:- )*)((?:"[^"]*"|[\w./-]+):(?= |$))?(.*)$/s;

export function valueView(value) {
  const body = h("div.fill");
  const show = async (format) => {
    if (!value) return empty("The value is empty.");
    const { lines, isCut } = await render(value, format);
    const hasFields = format === "JSON" || format === "Kubernetes";
    const code = h(
      format === "Hex" ? "pre.hex" : "pre.numbered",
      lines.map((line) => h("div", hasFields ? colour(line) : line)),
    );
    const note = h("p.notice", "Only the beginning is shown. Download the value to see all of it.");
    return [isCut && note, scrolling("Value", code)];
  };
  const formats = choices("Format", formatsOf(value), (format) => load(body, () => show(format)));
  return [
    h(
      "div.toolbar.spread",
      formats,
      button("Download", () => saveFile([toArray(value)], "value.bin")),
    ),
    body,
  ];
}

/** Returns the formats in which a value can be shown, the most telling one first. */
export function formatsOf(value) {
  const isKubernetes = ["k8s\0", "k8s:enc:", "\0k8s"].some((magic) => value.startsWith(magic));
  if (isKubernetes) return ["Kubernetes", "Hex"];
  const text = toPlainText(value);
  if (text === null && toText(value) === null) return ["Hex"];
  if (text === null) {
    const controls = value.length - value.replace(/[^\t\n\r -\xff]/g, "").length;
    return controls > 1 + value.length * CONTROL_SHARE_MAX ? ["Hex", "Text"] : ["Text", "Hex"];
  }
  try {
    const json = /^\s*[{[]/.test(text) && JSON.parse(text);
    const isDecodable = json.apiVersion && json.kind && value.length <= DECODED_BYTES_MAX;
    if (json) return [...(isDecodable ? ["Kubernetes"] : []), "JSON", "Text", "Hex"];
  } catch {
    // It only begins like JSON.
  }
  return ["Text", "Hex"];
}

/** Returns the first lines of a value in one of its formats, and whether there is more. */
export async function render(value, format) {
  const text = await {
    Text: () => toText(value),
    JSON: () => indent(toPlainText(value)),
    Hex: () => hexDump(value.slice(0, HEX_BYTES_MAX)),
    Kubernetes: () => toYaml(value),
  }[format]();
  const lines = visible(text.slice(0, CHARACTERS_MAX), "\n\t").split("\n");
  const isLong = text.length > CHARACTERS_MAX || lines.length > LINES_MAX;
  const isCut = isLong || (format === "Hex" && value.length > HEX_BYTES_MAX);
  return { lines: lines.slice(0, LINES_MAX), isCut };
}

async function toYaml(value) {
  if (value.length <= DECODED_BYTES_MAX) return (await decodeKubernetes(value)).trimEnd();
  throw new Error("The object is too large to decode here. Use etcdctl get -o yaml.");
}

/** Indents valid JSON token by token. Parsing it would round numbers and reorder fields. */
function indent(json) {
  let text = "";
  let depth = 0;
  const newLine = (change) => `\n${"  ".repeat((depth += change))}`;
  for (const [token] of json.matchAll(JSON_TOKEN)) {
    if (token === "{" || token === "[") text += token + newLine(1);
    else if (token === "}" || token === "]") text += newLine(-1) + token;
    else if (token === ",") text += token + newLine(0);
    else text += token === ":" ? ": " : token;
    if (text.length > CHARACTERS_MAX) break;
  }
  return text;
}

function colour(line) {
  const [, indentation, name, rest] = line.match(FIELD);
  const isLiteral = /^ ?(-?\d+(\.\d+)?|true|false|null),?$/.test(rest);
  return [indentation, name && h("span.name", name), isLiteral ? h("span.literal", rest) : rest];
}

export function saveFile(parts, name) {
  // With this type the browser saves the bytes and never interprets them.
  const blob = new Blob(parts, { type: "application/octet-stream" });
  const href = URL.createObjectURL(blob);
  h("a", { href, download: name }).click();
  URL.revokeObjectURL(href);
}
