"use strict";

/* Draws the charts of `rates`. They end at the moment that is shown, so they rewind with the page. */

const CHART_SECONDS = [60, 120, 300, 600]; // The first one that has room for all that is known.
const CHART_WIDTH = 600, CHART_HEIGHT = 100;

/* How a chart writes its numbers, and the name of each field that it has a line for. */
const CHARTS = [
  [withCommas, { writes: "writes/s", reads: "reads/s" }],
  [duration, { slowest_ms: "p99 latency" }],
  [duration, { sync_ms: "p99 sync time, slowest node" }],
];

function drawCharts(timeline, time) {
  const span = CHART_SECONDS.find(each => each >= time - timeline.begin) ?? CHART_SECONDS.at(-1);
  const steps = timeline.rates(time - span, time), now = steps.at(-1)[1];
  const xOf = at => (CHART_WIDTH * (1 - (time - at) / span)).toFixed(1);
  draw(byId("charts"), CHARTS.map(([written, names]) => {
    const fields = Object.keys(names);
    const peakOf = field => steps.reduce((most, [, rates]) => Math.max(most, Number(rates[field]) || 0), 0);
    const peak = Math.max(...fields.map(peakOf));
    const yOf = value => (CHART_HEIGHT * (1 - value / (peak || 1))).toFixed(1);
    const frame = { viewBox: `0 0 ${CHART_WIDTH} ${CHART_HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" };
    return element("figure", { class: "card" },
      element("figcaption", fields.map(field => element("span", { class: field },
        element("b", Number.isFinite(now[field]) ? written(now[field]) : "–"), ` ${names[field]}`))),
      element("svg", frame, fields.map(field =>
        element("path", { class: field, d: stepLine(steps, field, xOf, yOf) }))),
      element("small", element("span", `last ${span / 60} min`), peak > 0 && element("span", `peak ${written(peak)}`)));
  }));
}

/* Each value holds until the next one. Where there is none, the line has a gap. */
function stepLine(steps, field, xOf, yOf) {
  return steps.map(([at, rates], n) => {
    if (!Number.isFinite(rates[field])) return "";
    const goesOn = Number.isFinite(steps[n - 1]?.[1][field]), next = steps[n + 1];
    return `${goesOn ? "V" : `M${xOf(at)} `}${yOf(rates[field])}H${next ? xOf(next[0]) : CHART_WIDTH}`;
  }).join("");
}
