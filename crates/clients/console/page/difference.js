// The view of the difference between two values.

import { diff } from "./diff.js";
import { empty, h, scrolling } from "./dom.js";
import { formatsOf, render } from "./value.js";

/** @type {Record<string, string>} */
const TAGS = { "-": "del", "+": "ins", " ": "div" };

/**
 * @param {string} before
 * @param {string} after
 */
export async function difference(before, after) {
  if (before === after) return empty("The two values are equal.");

  const formats = formatsOf(before);
  const format = formatsOf(after).find((each) => formats.includes(each));
  const sides = await Promise.all([render(before, format), render(after, format)]);
  const lines = diff(sides[0].lines, sides[1].lines);

  const code = h(
    "pre.diff",
    lines.map(({ sign, text }) => h(TAGS[sign], `${sign} ${text}`)),
  );
  const looksEqual = lines.every(({ sign }) => sign === " ");
  return [
    sides.some(({ isCut }) => isCut) && h("p.notice", "Only the beginnings are compared."),
    looksEqual && h("p.notice", "The values differ in bytes that are not shown here."),
    scrolling("Difference", code),
  ];
}
