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
  const { eviction } = timeline.at(time);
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
  }), eviction && cacheFigure(eviction));
}

/* How full the cache is. Without a leader its size is unknown, and without a bound nothing counts it. */
function cacheFigure({ bytes, bytes_max, evicted, notes }) {
  const percent = (100 * bytes) / bytes_max || 0;
  return element("figure", { id: "cache", class: "card" },
    element("figcaption", element("span",
      element("b", bytes === null ? "–" : byteCount(bytes)), bytes_max && ` of ${byteCount(bytes_max)}`, " in the cache")),
    element("svg", { viewBox: "0 0 100 1", preserveAspectRatio: "none", "aria-hidden": "true" },
      element("rect", { class: "fill", width: Math.min(100, percent), height: 1 })),
    element("small",
      element("span", `${withCommas(evicted)} evicted by running nodes`),
      bytes !== null && element("span", `about ${Math.round(percent)}% full`)),
    notes.map(note => element("p", `${capitalized(note)}.`)));
}

/* Each value holds until the next one. Where there is none, the line has a gap. */
function stepLine(steps, field, xOf, yOf) {
  return steps.map(([at, rates], n) => {
    if (!Number.isFinite(rates[field])) return "";
    const goesOn = Number.isFinite(steps[n - 1]?.[1][field]), next = steps[n + 1];
    return `${goesOn ? "V" : `M${xOf(at)} `}${yOf(rates[field])}H${next ? xOf(next[0]) : CHART_WIDTH}`;
  }).join("");
}
