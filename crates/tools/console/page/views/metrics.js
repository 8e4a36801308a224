// All charts of the monitor.

import { chart } from "../chart.js";
import { h, patch } from "../dom.js";
import { SERIES, subscribe } from "../monitor.js";

const NOTE = "This member only, for up to ten minutes while the console is open.";

export function show(root, { signal }) {
  const draw = () =>
    patch(root, h("div.charts", Object.keys(SERIES).map(chart)), h("p.hint", NOTE));
  subscribe(draw, signal);
}
