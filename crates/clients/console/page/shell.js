// Quotes bytes for the commands that the page suggests.

/** @param {string} bytes */
export function shellWord(bytes) {
  if (/^[\w./:@+,-]+$/.test(bytes)) return bytes;
  if (/^[ -~]*$/.test(bytes)) return `'${bytes.replaceAll("'", "'\\''")}'`;

  const escape = (/** @type {string} */ byte) =>
    `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return `$'${bytes.replace(/[^\w./-]/g, escape)}'`;
}

/**
 * Like `shellWord`, for an argument that must not be taken for a flag.
 * @param {string} bytes
 */
export function operand(bytes) {
  return `${bytes.startsWith("-") ? "-- " : ""}${shellWord(bytes)}`;
}
