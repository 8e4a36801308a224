// A line chart of one series of the monitor.

import { h, svg } from "./dom.js";
import { clock } from "./format.js";
import { POLL_MS, SERIES, samples } from "./monitor.js";

/** The side of the coordinate system. The style sheet stretches it to the card. */
const SIDE = 100;
/** Samples that are further apart are not joined: the tab was hidden, or a value was missing. */
const GAP_MS = 1.9 * POLL_MS;

export function chart(title) {
  const [, format] = SERIES[title];
  const all = samples.map(({ time, values }) => ({ time, value: values[title] }));
  const points = all.filter(({ value }) => isFinite(value));
  const [first, last] = [points[0] ?? all[0], all.at(-1)];
  const peak = Math.max(0, ...points.map(({ value }) => value));
  const x = ({ time }) => SIDE - (SIDE * (last.time - time)) / (last.time - first.time || 1);
  const y = ({ value }) => SIDE - (SIDE * value) / (peak || 1);
  const paths = runs(points).map((run) => {
    const line = `M${run.map((point) => `${x(point)},${y(point)}`).join(" ")}h0`;
    const area = `${line}V${SIDE}H${x(run[0])}z`;
    return [svg("path.area", { d: area }), svg("path.line", { d: line })];
  });
  const grid = svg("path.grid", {
    d: [0, SIDE / 2, SIDE].map((at) => `M0,${at}H${SIDE}`).join(""),
  });
  // Screen readers get the latest value, the peak and the period, which stand around the drawing.
  const box = { viewBox: `0 0 ${SIDE} ${SIDE}`, preserveAspectRatio: "none", "aria-hidden": true };
  const summary = points.length ? `peak ${format(peak)}` : "no data yet";
  return h(
    "section.card.chart",
    h("div.spread", h("h2", title), h("strong", format(last.value))),
    svg("svg", box, grid, paths),
    h("div.spread.hint", h("span", `since ${clock(first.time)}`), h("span", summary)),
  );
}

function runs(points) {
  const found = [];
  points.forEach((point, at) => {
    if (at === 0 || point.time - points[at - 1].time > GAP_MS) found.push([]);
    found.at(-1).push(point);
  });
  return found;
}
