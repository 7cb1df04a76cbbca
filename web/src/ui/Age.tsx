// Relative times that stay current. All of them share one timer.
import { signal, useComputed } from "@preact/signals";
import type { VNode } from "preact";
import { formatAge, formatTime, MISSING } from "./format";

const tick = signal(0);
setInterval(() => {
  if (!document.hidden) tick.value += 1;
}, 1000);

/** The time in milliseconds since the epoch. Renders the component again at a constant interval. */
export function useNow(everySeconds = 1): number {
  const period = useComputed(() => Math.floor(tick.value / everySeconds));
  void period.value;
  return Date.now();
}

export interface AgeProps {
  /** An RFC 3339 timestamp, or milliseconds since the epoch. */
  time: string | number | undefined | null;
  /** Shows "5m ago" or "in 5m" instead of "5m". */
  ago?: boolean;
}

/** Smaller differences come from clock skew between the browser and the cluster. */
const MIN_FUTURE_MS = 5000;

export function Age({ time, ago }: AgeProps): VNode {
  const now = useNow();
  const date = new Date(time ?? NaN);
  const elapsed = now - date.getTime();
  if (Number.isNaN(elapsed)) return <span class="muted">{MISSING}</span>;
  const text = elapsed < -MIN_FUTURE_MS ? `in ${formatAge(-elapsed)}` : `${formatAge(elapsed)}${ago ? " ago" : ""}`;
  return (
    <time class="numeric nowrap" dateTime={date.toISOString()} title={formatTime(date.getTime())}>
      {text}
    </time>
  );
}
