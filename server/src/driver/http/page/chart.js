// Lines over time. A series is `{ tone, samples }`, and each sample has its time in `at`.

import { HISTORY } from "./cluster.js";
import { el } from "./dom.js";
import { short, span } from "./format.js";

/** Colours that the style sheet has for series. */
export const SERIES_MAX = 6;
/** A line is broken where it lacks a sample for this many milliseconds. */
const BREAK = 12_000;
const WINDOW_STEP = 60_000;

export function seriesTone(index) {
  return `series-${index % SERIES_MAX}`;
}

/** Whole minutes, so that the first samples do not huddle in a corner. */
function windowOf(series, now) {
  const oldest = Math.min(now - 1, ...series.map((line) => line.samples[0]?.at ?? now));
  return Math.min(HISTORY, Math.ceil((now - oldest) / WINDOW_STEP) * WINDOW_STEP);
}

/** A round number at or above every value. */
function topOf(series, key) {
  const values = series.flatMap((line) => line.samples.map((sample) => sample[key] ?? 0));
  const highest = Math.max(2, ...values);
  const magnitude = 10 ** Math.floor(Math.log10(highest));
  return magnitude * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * magnitude >= highest);
}

function canvas(className, ...children) {
  const attributes = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true };
  return el("svg", { class: className, ...attributes }, children);
}

function polylines({ tone, samples }, key, now, window, top) {
  const runs = [];
  let previous = null;
  for (const sample of samples.filter((sample) => now - sample.at <= window)) {
    const isKnown = sample[key] !== undefined;
    if (isKnown && (!previous || sample.at - previous.at > BREAK)) runs.push([]);
    if (isKnown) {
      const x = 100 - 100 * (now - sample.at) / window;
      const y = 100 - 100 * sample[key] / top;
      runs.at(-1).push(`${x.toFixed(1)},${y.toFixed(1)}`);
    }
    previous = isKnown ? sample : null;
  }
  // A repeated point makes a dot of a single sample.
  return runs.map((run) => el("polyline", { class: tone, points: [run[0], ...run].join(" ") }));
}

export function chart(series, key) {
  const now = Date.now();
  const window = windowOf(series, now);
  const top = topOf(series, key);
  const rules = [0, 50, 100].map((y) => el("line", { x1: 0, x2: 100, y1: y, y2: y }));
  return el("div", "chart",
    el("div", "scale", [top, top / 2, 0].map((value) => el("span", {}, short(value)))),
    canvas("", rules, series.map((line) => polylines(line, key, now, window, top))),
    el("div", "times", el("span", {}, `${span(window / 1000)} ago`), el("span", {}, "now")));
}

/** One line without a scale, for a cell of a table. Values far below `topMin` lie flat. */
export function spark(line, key, topMin) {
  const now = line.samples.at(-1)?.at ?? 0;
  const window = Math.max(1, now - (line.samples[0]?.at ?? 0));
  return canvas("spark", polylines(line, key, now, window, Math.max(topMin, topOf([line], key))));
}
