// A line chart of one entry of the monitor's `SERIES`, with a value axis and a time axis.

import { h, svg } from "./dom.js";
import { clock, count } from "./format.js";
import { SERIES, samples } from "./monitor.js";

/** The side of the coordinate system. The style sheet stretches it to the card. */
const SIDE = 100;
/** The positions of the ticks on both axes. */
const TICKS = [0, 0.5, 1];
/** The shortest time axis. */
const SPAN_MIN_MS = 60_000;
/** Samples that are more intervals apart are not joined: a poll or a value is missing. */
const GAP_INTERVALS = 1.9;

export function chart(title) {
  const { lines, format } = SERIES[title];
  const end = samples.at(-1).time;
  const span = Math.max(SPAN_MIN_MS, end - samples[0].time);
  const plotted = lines.map((_, at) =>
    samples
      .map((sample) => ({ ...sample, value: sample.values[title][at] }))
      .filter(({ value }) => isFinite(value)),
  );
  const all = plotted.flat();
  const peak = Math.max(0, ...all.map(({ value }) => value));
  // Counts need a whole number at the middle tick.
  const top = 2 * Math.max(roundUp(peak / 2 || SERIES[title].idleTick), format === count ? 1 : 0);
  const x = ({ time }) => (SIDE - (SIDE * (end - time)) / span).toFixed(2);
  const y = ({ value }) => (SIDE - (SIDE * value) / top).toFixed(2);
  const draw = (points, at) =>
    runs(points).map((run) => {
      const d = `M${run.map((point) => `${x(point)},${y(point)}`).join(" ")}h0`;
      const area = lines.length === 1 && svg("path.area", { d: `${d}V${SIDE}H${x(run[0])}z` });
      return [area, svg(`path.line.series-${at}`, { d })];
    });
  const grid = TICKS.map((at) => `M0,${at * SIDE}H${SIDE}M${at * SIDE},${SIDE}v4`).join("");
  const box = { viewBox: `0 0 ${SIDE} ${SIDE}`, preserveAspectRatio: "none" };
  const latest = lines.map(({ name }, at) => [
    name && h(`span.legend.series-${at}`, name),
    h("strong", format(samples.at(-1).values[title][at])),
  ]);
  const summary = all.length ? `Peak ${format(peak)} since ${clock(end - span)}` : "No data";
  const ticks = (axis, label) => h(`div.${axis}`, TICKS.map((at) => h("span", label(at))));
  return h(
    "section.card.chart",
    h("h2", title),
    h("div.latest", latest),
    h(
      "div.plot",
      { role: "img", "aria-label": summary },
      ticks("value-axis", (at) => format(top * (1 - at))),
      svg("svg", box, svg("path.grid", { d: grid }), plotted.map(draw)),
      ticks("time-axis", (at) => clock(end - span * (1 - at))),
      !all.length && h("span.no-data", summary),
    ),
  );
}

/** Returns the lowest round number that is at least `value`. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 3, 4, 5].find((step) => step * power >= value) ?? 10);
}

function runs(points) {
  const found = [];
  points.forEach((point, at) => {
    const last = points[at - 1];
    const gap = last && GAP_INTERVALS * Math.max(point.intervalMs, last.intervalMs);
    if (!last || point.time - last.time > gap) found.push([]);
    found.at(-1).push(point);
  });
  return found;
}
