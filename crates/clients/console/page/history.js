// The versions of a key since it was created, and the difference between any two.
//
// The version before one is what a read finds at the revision before it. That costs one point read
// for each version, where a watch would make the server go through the history of all keys.

import * as api from "./api.js";
import { diff } from "./diff.js";
import { button, changeButton, empty, field, fill, h, load, scrolling } from "./dom.js";
import { restoreKey } from "./edit.js";
import { plural } from "./format.js";
import { formatsOf, render } from "./value.js";

const VERSIONS_PER_PAGE = 20;

/** `mayChange` resolves to whether the user may restore a version. */
export async function historyView(newest, mayChange, onChange) {
  const versions = [newest];
  const body = h("div.fill");
  const footer = h("div.footer.spread");
  const read = (select) => api.get(newest.key, { revision: select.value });
  const compare = async () => {
    await load(body, async () => difference(await read(from), await read(to)));
    body.querySelector("del, ins")?.scrollIntoView({ block: "center" });
  };
  const from = h("select", { onchange: compare }, option(newest));
  const to = h("select", { onchange: compare }, option(newest));

  const loadOlder = async () => {
    const { older, end } = await olderVersions(versions.at(-1));
    versions.push(...older);
    for (const select of [from, to]) select.append(...older.map(option));
    const more = () => {
      from.focus();
      load(fill(footer, "Loading…"), loadOlder);
    };
    return [h("span", plural(versions.length, "version")), end ?? button("Load older", more)];
  };
  fill(footer, await loadOlder());
  if (versions.length === 1) return [fill(body, empty("There is no earlier version.")), footer];

  from.selectedIndex = 1;
  compare();
  const restore = changeButton("Restore “From”", () => restoreKey(newest, from.value, onChange));
  const toolbar = h("div.toolbar", field("From", from), field("To", to));
  mayChange.then((isAllowed) => isAllowed && toolbar.append(restore));
  return [toolbar, body, footer];
}

function option({ version, mod_revision }) {
  return h("option", { value: mod_revision }, `Version ${version}, revision ${mod_revision}`);
}

/** Returns a page of the versions before one, and why there are no more if that is so. */
async function olderVersions(current) {
  const older = [];
  while (current.version !== "1") {
    if (older.length === VERSIONS_PER_PAGE) return { older };
    const revision = String(BigInt(current.mod_revision) - 1n);
    try {
      current = await api.get(current.key, { revision, keys_only: true });
    } catch (error) {
      if (error.code !== api.Code.OUT_OF_RANGE) throw error;
      return { older, end: "Older versions have been compacted." };
    }
    older.push(current);
  }
  return { older, end: `Created at revision ${current.mod_revision}.` };
}

async function difference({ value: before }, { value: after }) {
  if (before === after) return empty("The two values are equal.");
  const formats = formatsOf(before);
  const format = formatsOf(after).find((each) => formats.includes(each));
  const sides = await Promise.all([render(before, format), render(after, format)]);
  const lines = diff(sides[0].lines, sides[1].lines);
  const tags = { "-": "del", "+": "ins", " ": "div" };
  const code = h(
    "pre.diff",
    lines.map(({ sign, text }) => h(tags[sign], `${sign} ${text}`)),
  );
  const looksEqual = lines.every(({ sign }) => sign === " ");
  return [
    sides.some(({ isCut }) => isCut) && h("p.notice", "Only the beginnings are compared."),
    looksEqual && h("p.notice", "The values differ in bytes that are not shown here."),
    scrolling("Difference", code),
  ];
}
