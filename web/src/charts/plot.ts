// Draws one chart with uPlot. This module loads on demand.
import uPlot from "uplot";
import { themeColor } from "../ui";
import { type Chart, formatValue, type Marker, maximum, ticksOf } from "./series";

const HEIGHT = 150;
const DAY_SECONDS = 86_400;
const TIME_OF_DAY = new Intl.DateTimeFormat(undefined, { timeStyle: "short", hourCycle: "h23" });
const DATE = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric" });
const TIME_STEPS = [
  60,
  120,
  300,
  600,
  900,
  1800,
  3600,
  7200,
  10_800,
  21_600,
  43_200,
  DAY_SECONDS,
  2 * DAY_SECONDS,
  4 * DAY_SECONDS,
];

export interface PlotOptions {
  chart: Chart;
  /** The name of each line's CSS colour variable. */
  colors: readonly string[];
  /** Seconds since the epoch. */
  period: [number, number];
  markers: readonly Marker[];
  /** Receives the index of the time under the pointer. */
  onCursor: (index: number | undefined) => void;
}

/** Returns the function that removes the chart. */
export function draw(parent: HTMLElement, { chart, colors, period, markers, onCursor }: PlotOptions): () => void {
  const { lines, times, unit } = chart;
  const ticks = ticksOf(maximum(lines.flatMap(({ values }) => values)) ?? 0, unit);
  const axis: uPlot.Axis = {
    stroke: themeColor("--text-muted"),
    font: `11px ${themeColor("--font")}`,
    ticks: { show: false },
    grid: { stroke: themeColor("--border"), width: 1 },
  };
  const options: uPlot.Options = {
    width: parent.clientWidth,
    height: HEIGHT,
    padding: [8, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "usage" }, points: { size: 6 } },
    scales: { x: { range: period }, y: { range: [0, ticks.at(-1) ?? 1] } },
    axes: [
      {
        ...axis,
        size: 26,
        space: 64,
        incrs: TIME_STEPS,
        grid: { show: false },
        values: (_, splits) => splits.map(formatTick),
      },
      { ...axis, size: 60, splits: ticks, values: ticks.map((tick) => (tick === 0 ? "0" : formatValue(tick, unit))) },
    ],
    series: [{}, ...lines.map((_, index) => seriesOf(chart, index, themeColor(colors[index] ?? "--text")))],
    hooks: {
      draw: [(plot) => drawMarkers(plot, markers)],
      setCursor: [({ cursor }) => onCursor(cursor.idx ?? undefined)],
    },
  };
  const plot = new uPlot(options, [times, ...lines.map(({ values }) => values)], parent);
  const observer = new ResizeObserver(() => {
    if (plot.width !== parent.clientWidth) plot.setSize({ width: parent.clientWidth, height: HEIGHT });
  });
  observer.observe(parent);
  return () => {
    observer.disconnect();
    plot.destroy();
  };
}

function seriesOf({ lines, unit }: Chart, index: number, color: string): uPlot.Series {
  const { values = [], style } = lines[index] ?? {};
  const isKnown = (at: number): boolean => typeof values[at] === "number";
  // A line cannot show a point between two gaps.
  const isolated = [...values.keys()].filter((at) => isKnown(at) && !isKnown(at - 1) && !isKnown(at + 1));
  return {
    stroke: color,
    fill: index === 0 ? `${color}1a` : undefined,
    width: style === "peak" ? 1 : 1.5,
    dash: style === "peak" ? [4, 4] : undefined,
    paths: unit === "count" ? uPlot.paths.stepped?.({ align: 1 }) : undefined,
    points: { show: false, size: 5, fill: color, filter: () => (isolated.length > 0 ? isolated : null) },
  };
}

function drawMarkers(plot: uPlot, markers: readonly Marker[]): void {
  const { ctx, bbox } = plot;
  const scale = uPlot.pxRatio;
  ctx.save();
  ctx.strokeStyle = ctx.fillStyle = themeColor("--series-3");
  ctx.lineWidth = scale;
  ctx.setLineDash([2 * scale, 3 * scale]);
  for (const { time } of markers) {
    const x = Math.round(plot.valToPos(time / 1000, "x", true)) + scale / 2;
    ctx.stroke(new Path2D(`M${x} ${bbox.top}v${bbox.height}`));
    ctx.fill(new Path2D(`M${x} ${bbox.top}l${-4 * scale} ${-6 * scale}h${8 * scale}z`));
  }
  ctx.restore();
}

function formatTick(seconds: number): string {
  const date = new Date(seconds * 1000);
  return (date.getHours() === 0 && date.getMinutes() === 0 ? DATE : TIME_OF_DAY).format(date);
}
