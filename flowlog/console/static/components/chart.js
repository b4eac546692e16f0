// Charts over time, and sparklines.

import uPlot from "../vendor/uplot.js";
import * as format from "../lib/format.js";
import { html, useEffect, useRef, useState, useWidth } from "../lib/ui.js";

const HEIGHT = 190;
const SHORTEST_SPAN_S = 60;

function axisTime(seconds, step) {
  const text = format.time(seconds * 1000);
  if (step >= 86400) return text.slice(0, 10);
  return step >= 3600 ? text.slice(5, 16) : text.slice(11, step >= 60 ? 16 : 19);
}

/** uPlot draws on a canvas, which needs the colours themselves. */
function colourOf(element, token) {
  element.style.color = `var(--${token})`;
  return getComputedStyle(element).color;
}

function options(element, width, { series, show, bars }, onCursor) {
  const colour = (token) => colourOf(element, token);
  const axis = { stroke: colour("muted"), font: "11px Inter, sans-serif", ticks: { show: false } };
  const xRange = (plot, first, last) => {
    const margin = (last - first) / Math.max(1, plot.data[0].length - 1) / 2 || 1;
    return bars ? [first - margin, last + margin] : [Math.min(first, last - SHORTEST_SPAN_S), last];
  };
  return {
    width,
    height: HEIGHT,
    padding: [12, 24, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, points: { size: 7 } },
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx)] },
    scales: {
      x: { range: xRange },
      y: { range: (_, low, high) => [Math.min(0, low), Math.max(0, high * 1.15) || 1] },
    },
    axes: [
      {
        ...axis,
        size: 30,
        space: 100,
        grid: { show: false },
        values: (_, ticks, a, b, step) => ticks.map((t) => axisTime(t, step)),
      },
      {
        ...axis,
        size: 64,
        space: 36,
        grid: { stroke: colour("line"), width: 1 },
        values: (_, ticks) => ticks.map(show),
      },
    ],
    series: [
      {},
      ...series.map((one, index) => {
        const stroke = colour(`series-${index + 1}`);
        const fill = stroke.replace("rgb(", "rgba(").replace(")", bars ? ", 0.75)" : ", 0.1)");
        const paths = bars ? { paths: uPlot.paths.bars({ size: [0.8, 48] }), width: 0 } : {};
        return { stroke, fill, width: 2, points: { show: false }, ...paths };
      }),
    ],
  };
}

/** `series` are { label, values }, one value for each of `times`. `show` formats a value. */
export function Chart({ times, series, show, bars, empty = "Measuring…" }) {
  const element = useRef();
  const plot = useRef();
  const width = useWidth(element);
  const [cursor, setCursor] = useState(null);
  const [themeTurn, setThemeTurn] = useState(0);
  const data = [times.map((ms) => ms / 1000), ...series.map((one) => one.values)];
  const hasData = series.some((one) => one.values.filter((value) => value != null).length > !bars);

  useEffect(() => {
    const redraw = () => setThemeTurn((turn) => turn + 1);
    addEventListener("theme", redraw);
    return () => removeEventListener("theme", redraw);
  }, []);
  useEffect(() => {
    if (!width || !hasData) return;
    const chosen = options(element.current, width, { series, show, bars }, setCursor);
    plot.current = new uPlot(chosen, data, element.current);
    return () => {
      plot.current.destroy();
      plot.current = null;
    };
  }, [width, hasData, themeTurn]);
  useEffect(() => void plot.current?.setData(data), [times, series[0].label]);

  const index = cursor ?? times.length - 1;
  return html`<figure class="chart">
    <figcaption>
      ${series.map(
        (one, number) =>
          html`<span class="series series-${number + 1}">${one.label} <b>${show(one.values[index])}</b></span>`,
      )}
      ${cursor != null && html`<span class="muted">${format.time(times[cursor])}</span>`}
    </figcaption>
    <div ref=${element} class="plot" style=${{ height: `${HEIGHT}px` }} data-empty=${hasData ? null : empty} />
  </figure>`;
}

export function Sparkline({ values }) {
  const [width, height] = [88, 22];
  const known = values.filter((value) => value != null);
  const highest = Math.max(...known);
  if (known.length < 2 || !(highest > 0)) return html`<svg class="sparkline" aria-hidden="true" />`;
  const line = known
    .map((value, n) => `${(n * width) / (known.length - 1)},${height - 1 - (value / highest) * (height - 3)}`)
    .join(" ");
  return html`<svg class="sparkline" viewBox="0 0 ${width} ${height}" aria-hidden="true">
    <polygon points="0,${height} ${line} ${width},${height}" /><polyline points=${line} />
  </svg>`;
}
