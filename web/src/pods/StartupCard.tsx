// The steps of a pod's start as a waterfall chart.
import type { Event, Pod } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { Card, formatClock, formatDuration, useNow } from "../ui";
import { startupSteps } from "./startup";

/** The API records whole seconds. */
function formatStep(milliseconds: number): string {
  return milliseconds < 1000 ? "<1s" : formatDuration(Math.floor(milliseconds / 1000) * 1000);
}

export function StartupCard({ pod, events }: { pod: Pod; events: readonly Event[] }): VNode {
  const now = useNow();
  const steps = startupSteps(pod, events);
  const start = steps[0]?.start ?? now;
  const end = steps.at(-1)?.end;
  const total = (end ?? now) - start;
  const percent = (milliseconds: number): string => `${(100 * Math.max(milliseconds, 0)) / Math.max(total, 1000)}%`;
  return (
    <Card
      title="Start-up"
      subtitle={end === undefined ? `In progress for ${formatStep(total)}` : `Took ${formatStep(total)}`}
    >
      <ol class="startup-steps plain-list">
        {steps.map((step) => (
          <li key={step.label} data-health={step.end === undefined ? "degraded" : "progressing"}>
            <span class="truncate">{step.label}</span>
            <span class="startup-track" title={`Began at ${formatClock(step.start)}`}>
              <i style={{ marginLeft: percent(step.start - start), width: percent((step.end ?? now) - step.start) }} />
            </span>
            <span class={step.end === undefined ? "numeric toned" : "numeric muted"}>
              {formatStep((step.end ?? now) - step.start)}
              {step.end === undefined && " so far"}
            </span>
          </li>
        ))}
      </ol>
    </Card>
  );
}
