// The usage and traffic charts of a pod, a workload or a node.
import { ChartLine } from "lucide-preact";
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import "uplot/dist/uPlot.min.css";
import { hasCode } from "../api/request";
import { Async, Card, Empty, formatTime, Notice, Segmented, useQueryParameter } from "../ui";
import "./charts.css";
import { type History, type HistoryTarget, useHistory } from "./history";
import { chartsOf, type Marker } from "./series";
import { TimeChart } from "./TimeChart";

const HOUR = { value: "1h", label: "1 hour", seconds: 3600 };
const RANGES = [
  { value: "15m", label: "15 min", seconds: 900 },
  HOUR,
  { value: "24h", label: "24 hours", seconds: 86_400 },
  { value: "7d", label: "7 days", seconds: 604_800 },
];
/** The time axis covers at least this many points. */
const MIN_STEPS = 10;
const MAX_MARKERS = 50;
const MAX_LISTED_MARKERS = 5;

export interface UsageChartsProps extends HistoryTarget {
  /** Events to draw on every chart, such as the decisions of an autoscaler. */
  markers?: readonly Marker[];
}

/** Draws its own card. */
export function UsageCharts({ markers = [], ...target }: UsageChartsProps): VNode {
  const [selected, select] = useQueryParameter("range", HOUR.value);
  const range = RANGES.find(({ value }) => value === selected) ?? HOUR;
  const history = useHistory(target, range.value);
  return (
    <Card
      title="Usage"
      actions={<Segmented label="Time range" options={RANGES} value={range.value} onChange={select} />}
    >
      {hasCode(history.error, 404) ? (
        <NoReadings />
      ) : (
        <Async value={history}>{(data) => <Charts history={data} seconds={range.seconds} markers={markers} />}</Async>
      )}
    </Card>
  );
}

function Charts({
  history,
  seconds,
  markers,
}: {
  history: History;
  seconds: number;
  markers: readonly Marker[];
}): VNode {
  const { charts, loadedAt } = useMemo(() => ({ charts: chartsOf(history), loadedAt: Date.now() / 1000 }), [history]);
  const { stepSeconds = 30, unavailableNodes = [] } = history;
  const lastPoint = charts[0]?.times.at(-1) ?? 0;
  // Callers create the markers on every render, and a new array would draw all charts again.
  const markersJson = JSON.stringify(
    markers
      .filter(({ time }) => time / 1000 >= loadedAt - seconds)
      .toSorted((a, b) => b.time - a.time)
      .slice(0, MAX_MARKERS),
  );
  const shown = useMemo(() => JSON.parse(markersJson) as Marker[], [markersJson]);
  // The browser's clock can be behind the cluster's, or so far ahead that no point would be visible.
  const now = loadedAt - lastPoint > seconds + stepSeconds ? lastPoint : Math.max(loadedAt, lastPoint);
  const to = Math.max(now, (shown[0]?.time ?? 0) / 1000);
  // A short history would fill only the right edge of a long period.
  const earliest = Math.min(charts[0]?.times[0] ?? to, (shown.at(-1)?.time ?? Infinity) / 1000);
  const from = Math.max(to - seconds, Math.min(earliest - stepSeconds, to - MIN_STEPS * stepSeconds));
  return (
    <div class="stack">
      {unavailableNodes.length > 0 && (
        <Notice health="degraded">
          The charts lack the usage on nodes that did not respond: {unavailableNodes.join(", ")}.
        </Notice>
      )}
      {charts.length === 0 ? (
        <NoReadings />
      ) : (
        <div class="chart-grid">
          {charts.map((chart) => (
            <TimeChart key={chart.title} chart={chart} from={from} to={to} markers={shown} />
          ))}
        </div>
      )}
      {charts.length > 0 && shown.length > 0 && <MarkerList markers={shown} />}
    </div>
  );
}

function MarkerList({ markers }: { markers: readonly Marker[] }): VNode {
  const list = (part: readonly Marker[]): VNode => (
    <ul class="plain-list">
      {part.map(({ time, label }) => (
        <li class="wrap">
          <span class="muted numeric">{formatTime(time)}</span> {label}
        </li>
      ))}
    </ul>
  );
  return (
    <div class="chart-markers small" role="group" aria-label="Marked events">
      {list(markers.slice(0, MAX_LISTED_MARKERS))}
      {markers.length > MAX_LISTED_MARKERS && (
        <details>
          <summary class="muted">{markers.length - MAX_LISTED_MARKERS} earlier</summary>
          {list(markers.slice(MAX_LISTED_MARKERS))}
        </details>
      )}
    </div>
  );
}

function NoReadings(): VNode {
  return (
    <Empty icon={ChartLine} title="No usage in this period">
      Nodes record running containers every 30 seconds. Wait a minute, or select a longer period.
    </Empty>
  );
}
