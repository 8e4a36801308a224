// Keys and values are bytes. The page keeps them as "byte strings", as `atob` returns them: one
// character for each byte. These compare and sort exactly as the server's keys do.

const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const NON_ASCII = /[\x80-\xff]/g;
// Controls, and characters that are invisible or reverse the direction of the text.
const DECEPTIVE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
// Scripts and emoji in which a joiner or non-joiner between two characters is ordinary spelling.
const JOINING_SCRIPTS = "Arab Syrc Deva Beng Guru Gujr Orya Taml Telu Knda Mlym Sinh Mymr Khmr";
const JOINING = `[${JOINING_SCRIPTS.replace(/(\w+) ?/g, "\\p{scx=$1}")}]`;
const EMOJI = "[\\p{Extended_Pictographic}\\p{Emoji_Modifier}]";
const JOINER = new RegExp(
  `(?<=${JOINING})[\\u200c\\u200d](?=${JOINING})|(?<=${EMOJI}\\ufe0f?)\\u200d(?=${EMOJI})`,
  "uy",
);
// In a name: spaces that cannot be counted, other blanks, and text that looks like an escape.
const AMBIGUOUS = /(?<=^| ) | (?= |$)|(?! )\p{Zs}|\\(?=x[\da-f]{2}|u\{)/gu;
const LABEL_BYTES_MAX = 200;
const FULL_LABEL_BYTES_MAX = 1000;
const HEX_ROW_BYTES = 16;

export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

export function fromText(text) {
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}

/** Returns the text that the bytes spell, or null if they are not UTF-8. */
export function toText(bytes) {
  if (bytes.search(NON_ASCII) < 0) return bytes;
  try {
    return UTF8.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** Like `toText`, but also null if there are controls other than tabs and line ends. */
export function toPlainText(bytes) {
  return /[\x00-\x08\x0b\x0c\x0e-\x1f]/.test(bytes) ? null : toText(bytes);
}

/** Replaces deceptive characters by escapes, except those in `kept`. */
export function visible(text, kept = "") {
  return text.replace(DECEPTIVE, (found, at) => {
    JOINER.lastIndex = at;
    return kept.includes(found) || JOINER.test(text) ? found : escaped(found);
  });
}

/** Returns a name as one line that tells it from similar ones. A long one loses its middle. */
export function label(bytes, bytesMax = LABEL_BYTES_MAX) {
  if (bytes.length <= bytesMax) return spell(bytes);

  const tail = bytes.slice(-bytesMax / 2).replace(/^[\x80-\xbf]{1,3}/, "");
  return `${spell(head(bytes, bytesMax / 2))}…${spell(tail)}`;
}

/** Like `label`, for a heading or a confirmation, which has room for a longer name. */
export const fullLabel = (bytes) => label(bytes, FULL_LABEL_BYTES_MAX);

/** Like `fullLabel`, for a name that the API has as text, such as a user's. */
export const textLabel = (text) => fullLabel(fromText(text));

/** Returns the beginning of a value as one readable line. */
export function excerpt(bytes) {
  const isCut = bytes.length > LABEL_BYTES_MAX;
  const start = isCut ? head(bytes, LABEL_BYTES_MAX) : bytes;
  return visible(toText(start) ?? start.replace(NON_ASCII, escaped)) + (isCut ? "…" : "");
}

/** A cut through the last character would make all the text look binary. */
const head = (bytes, length) => bytes.slice(0, length).replace(/[\xc0-\xff][\x80-\xbf]{0,3}$/, "");

function spell(bytes) {
  const text = toText(bytes);
  if (text === null) return visible(bytes.replace(AMBIGUOUS, escaped).replace(NON_ASCII, escaped));
  return visible(text.replace(AMBIGUOUS, escaped));
}

/** Returns rows of an offset, bytes in hexadecimal and the same as ASCII. */
export function hexDump(bytes) {
  const rows = [];
  for (let at = 0; at < bytes.length; at += HEX_ROW_BYTES) {
    const row = bytes.slice(at, at + HEX_ROW_BYTES);
    const digits = Array.from(row, (byte) => hex(byte.charCodeAt(0), 2)).join(" ");
    rows.push(`${hex(at, 6)}  ${digits.padEnd(HEX_ROW_BYTES * 3)} ${row.replace(/[^ -~]/g, ".")}`);
  }
  return rows.join("\n");
}

/** Returns the `key` and `range_end` of a request for all keys with a prefix. */
export function prefixRange(prefix) {
  let last = prefix.length - 1;
  while (prefix[last] === "\xff") last--;
  const end =
    last < 0 ? "\0" : prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1);
  return { key: btoa(prefix || "\0"), range_end: btoa(end) };
}

function escaped(character) {
  const code = character.codePointAt(0);
  return code < 0x100 ? `\\x${hex(code, 2)}` : `\\u{${hex(code, 4)}}`;
}

function hex(number, width) {
  return number.toString(16).padStart(width, "0");
}
