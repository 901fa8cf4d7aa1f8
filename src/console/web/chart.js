// Charts over time. The drawing stretches to its box, and the labels are plain text beside it.

import { h } from "./dom.js";
import { clock } from "./format.js";
import { legend } from "./widgets.js";

/** @typedef {{label: string, style: string, values: (number | null)[], isFilled?: boolean}} Series */

/**
 * @param {{end_ms: number, step_ms: number}} time
 * @param {(value: number) => string} format
 * @param {Series[]} all All of the same length.
 */
export function chart({ end_ms, step_ms }, format, all) {
  const series = all.map((one) => ({ ...one, values: complete(one.values) }));
  const steps = series[0]?.values.length ?? 0;
  const timeOf = (/** @type {number} */ step) => clock(end_ms - (steps - step) * step_ms);
  const peak = highest(series.flatMap((one) => one.values));
  const top = roundedUp(peak);
  const explained = (/** @type {number} */ step) => {
    const values = series.map((one) => `${one.label}: ${format(one.values[step] ?? 0)}`);
    return h("i", { title: [timeOf(step), ...values].join("\n") });
  };
  const summary = `${series.map((one) => one.label).join(" and ")}: at most ${format(peak)}`;
  const marks = [0, 1 / 3, 2 / 3, 1].map((share) => timeOf(Math.round(share * (steps - 1))));
  return h(
    "figure.chart",
    {},
    h("div.values", {}, [top, top / 2, 0].map(format).map(label)),
    h(
      "div.plot",
      { role: "img", "aria-label": summary },
      drawing(series, top),
      h("div.steps", {}, [...Array(steps).keys()].map(explained)),
    ),
    h("div.times", {}, marks.map(label)),
    legend(...series.map((one) => /** @type {[string, string]} */ ([one.style, one.label]))),
  );
}

/** @param {number[]} values */
export function sparkline(values) {
  const series = { label: "", style: "first", values: complete(values), isFilled: true };
  return h("span.sparkline", {}, drawing([series], highest(series.values) || 1));
}

/** Omits the last step, which is incomplete and would look like a drop. @param {(number | null)[]} values */
function complete(values) {
  return values.slice(0, -1);
}

/** @param {string} text */
function label(text) {
  return h("span", {}, text);
}

/** @param {Series[]} series @param {number} top */
function drawing(series, top) {
  const paths = series.map(({ values, style, isFilled }) => {
    const line = points(values, top);
    return [isFilled && line && h(`path.area.${style}`, { d: `${line}V100H0z` }), h(`path.line.${style}`, { d: line })];
  });
  return h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" }, paths);
}

/** A step without a value is a gap. @param {(number | null)[]} values @param {number} top */
function points(values, top) {
  const point = (/** @type {number | null} */ value, /** @type {number} */ step) => {
    if (value === null) return "";
    const place = `${((100 * step) / Math.max(values.length - 1, 1)).toFixed(2)} ${(100 - (100 * value) / top).toFixed(1)}`;
    // A zero-length line renders an isolated value as a dot.
    return (values[step - 1] ?? null) === null ? `M${place}h0` : `L${place}`;
  };
  return values.map(point).join("");
}

/** @param {(number | null)[]} values */
function highest(values) {
  return Math.max(0, ...values.map((value) => value ?? 0));
}

/** Rounds up to an axis maximum whose half is also a round number. @param {number} value */
function roundedUp(value) {
  if (value <= 0) return 1;
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}
