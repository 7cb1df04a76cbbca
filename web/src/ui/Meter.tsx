// A bar that shows a share of a capacity, or progress.
import type { ComponentChildren, VNode } from "preact";
import { formatPercent } from "./format";
import type { Health } from "./health";

const HIGH_USAGE = 0.8;
const CRITICAL_USAGE = 0.95;

export interface MeterProps {
  label: string;
  value: number;
  max: number;
  /** The text above the bar. Default: the percentage. */
  text?: ComponentChildren;
  /** Shows the label only to screen readers, for example in a table. */
  hideLabel?: boolean;
  /** Draws a tick at a second value, such as the requests. */
  mark?: number;
  /** Fixes the colour. By default, a nearly full bar is a warning. */
  health?: Health;
}

function healthOfUsage(ratio: number): Health {
  if (ratio >= CRITICAL_USAGE) return "failed";
  return ratio >= HIGH_USAGE ? "degraded" : "progressing";
}

export function Meter({ label, value, max, text, hideLabel, mark, health }: MeterProps): VNode {
  const ratioOf = (amount: number): number => (max > 0 && amount > 0 ? amount / max : 0);
  const percentOf = (amount: number): number => Math.min(ratioOf(amount), 1) * 100;
  return (
    <div class="meter" data-health={health ?? healthOfUsage(ratioOf(value))}>
      <div class="meter-text numeric">
        {!hideLabel && <span class="muted truncate">{label}</span>}
        <span>{text ?? formatPercent(ratioOf(value))}</span>
      </div>
      <div
        class="meter-track"
        role="meter"
        aria-label={label}
        aria-valuemin={0}
        aria-valuemax={100}
        aria-valuenow={Math.round(percentOf(value))}
      >
        <div class="meter-fill" style={{ width: value > 0 ? `max(3px, ${percentOf(value)}%)` : "0" }} />
        {mark !== undefined && mark > 0 && <div class="meter-mark" style={{ left: `${percentOf(mark)}%` }} />}
      </div>
    </div>
  );
}
