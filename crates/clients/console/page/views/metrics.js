// All charts of the monitor.

import { chart } from "../chart.js";
import { empty, h, patch } from "../dom.js";
import { SERIES, subscribe } from "../monitor.js";

const NOTE =
  "The last ten minutes of this member. Percentiles are estimated from histogram buckets, " +
  "and are missing while nothing is measured.";

export function show(root, { signal }) {
  const draw = () =>
    patch(root, h("div.charts", Object.keys(SERIES).map(chart)), h("p.hint", NOTE));
  patch(root, empty("Loading…"));
  subscribe(draw, signal);
}
