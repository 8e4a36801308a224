// Numbers as people read them. What is not known is NaN or undefined, and shown as a dash.

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

const orDash = (format) => (value) => (isFinite(value) ? format(Number(value)) : "–");

export const count = orDash(WHOLE.format);
export const rate = orDash((perSecond) => `${ROUNDED.format(perSecond)}/s`);
export const latency = orDash((seconds) => `${ROUNDED.format(seconds * 1000)} ms`);
export const percent = orDash((share) => `${ROUNDED.format(share * 100)} %`);

export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** In powers of 1000, as etcdctl has them. */
export const size = orDash((bytes) => {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  return `${ROUNDED.format(bytes / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
});

export const bandwidth = orDash((bytes) => `${size(bytes)}/s`);

/** Returns a size without rounding, in the largest unit that `parseSize` can read it back from. */
export function exactSize(bytes) {
  if (parseSize(size(bytes)) === bytes) return size(bytes);

  const units = ["TB", "TiB", "GB", "GiB", "MB", "MiB", "kB", "KiB"];
  const unit = units.find((each) => bytes % parseSize(`1${each}`) === 0) ?? "B";
  return `${count(bytes / parseSize(`1${unit}`))} ${unit}`;
}

/**
 * Reads `512`, `16 kB`, `1.5GiB` or `100Mi`, as etcdctl does, and `1,000`, as the page shows it.
 * Returns NaN for anything else.
 */
export function parseSize(typed) {
  const text = typed.replace(/^[1-9]\d{0,2}(,\d{3})+(?![\d,])/, (it) => it.replaceAll(",", ""));
  const [, number, letter, binary] = text.match(/^(\d+(?:\.\d+)?) *(?:([kmgtp])(i)?)?b?$/i) ?? [];
  // In Kubernetes, a bare `m` means milli.
  if (!number || text.endsWith("m") || (!letter && number.includes("."))) return NaN;
  const power = letter ? "kmgtp".indexOf(letter.toLowerCase()) + 1 : 0;
  return Math.round(number * (binary ? 1024 : 1000) ** power);
}

export const duration = orDash((exact) => {
  const seconds = Math.max(0, Math.round(exact));
  const [minutes, hours, days] = [60, 3600, 86400].map((unit) => Math.floor(seconds / unit));
  if (days) return `${days} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  return minutes ? `${minutes} min ${seconds % 60} s` : `${seconds} s`;
});

export const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;

/** An ID as etcdctl shows it. IDs have 64 bits, so they never become a Number. */
export const id = (decimal = "0") => BigInt(decimal).toString(16);
