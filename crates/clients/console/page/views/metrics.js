// All charts of the monitor.

import { visible } from "../bytes.js";
import { chart } from "../chart.js";
import { empty, h, patch } from "../dom.js";
import * as format from "../format.js";
import { SERIES, state, subscribe } from "../monitor.js";

const NOTE =
  "The last ten minutes of this member. Percentiles are estimated from histogram buckets, " +
  "and are missing while nothing is measured.";

export function show(root, { signal }) {
  const draw = () =>
    patch(root, heading(), h("div.charts", Object.keys(SERIES).map(chart)), h("p.hint", NOTE));
  patch(root, empty("Loading…"));
  subscribe(draw, signal);
}

function heading() {
  const { knownMembers, memberId } = state;
  if (!memberId) return h("p", "Unknown member");

  const name = knownMembers.find(({ ID }) => ID === memberId)?.name ?? "";
  const id = h("span.mono.hint", format.id(memberId));
  return h("p", h("strong", `Member ${visible(name)}`), " ", id);
}
