// One chart with its legend. The legend shows the values under the pointer, or else the latest values.
import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { useImport } from "../editor/useImport";
import { ErrorState, formatClock, formatTime, isDark } from "../ui";
import { type Chart, formatValue, type Line, type Marker, maximum } from "./series";

const load = () => import("./plot");

export interface TimeChartProps {
  chart: Chart;
  /** Seconds since the epoch. */
  from: number;
  to: number;
  /** Must keep its identity until it changes. */
  markers: readonly Marker[];
}

export function TimeChart({ chart, from, to, markers }: TimeChartProps): VNode {
  const { title, unit, lines, times } = chart;
  const parent = useRef<HTMLDivElement>(null);
  const [cursor, setCursor] = useState<number>();
  const { data: plot, error } = useImport(load);
  const theme = isDark.value;
  useEffect(() => {
    if (!plot || !parent.current) return;
    const colors = chart.lines.map((_, index) => colorOf(chart.lines, index));
    return plot.draw(parent.current, { chart, colors, period: [from, to], markers, onCursor: setCursor });
  }, [plot, chart, from, to, markers, theme]);
  const index = cursor ?? times.findLastIndex((_, at) => lines.some(({ values }) => values[at] !== null));
  const time = (times[index] ?? NaN) * 1000;
  const highest = formatValue(maximum(lines.flatMap(({ values }) => values)) ?? undefined, unit);
  return (
    <figure class="chart">
      <figcaption class="chart-caption">
        <strong>{title}</strong>
        <span class="muted small numeric">
          {cursor === undefined ? `max ${highest}` : (to - from > 3600 ? formatTime : formatClock)(time)}
        </span>
        <ul class="chart-legend plain-list small">
          {lines.map(({ label, values, style }, line) => (
            <li>
              <i style={{ borderTop: `2px ${style === "peak" ? "dotted" : "solid"} var(${colorOf(lines, line)})` }} />
              <span class="muted truncate">{label}</span>
              <span class="numeric nowrap">{formatValue(values[index] ?? undefined, unit)}</span>
            </li>
          ))}
        </ul>
      </figcaption>
      {error ? (
        <ErrorState error={error} />
      ) : (
        <div
          ref={parent}
          class="chart-plot"
          role="img"
          aria-label={`${title} over time, with a maximum of ${highest}`}
        />
      )}
    </figure>
  );
}

function colorOf(lines: readonly Line[], index: number): string {
  const style = lines[index]?.style;
  if (style) return style === "error" ? "--failed" : "--series-1";
  // Markers use the third colour, so it comes last.
  return `--series-${[1, 4, 2, 5, 6, 3][lines.slice(0, index).filter((line) => !line.style).length] ?? 1}`;
}
