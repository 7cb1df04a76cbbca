// The share of the pods of a workload that have its current template.
import type { VNode } from "preact";
import type { Replicas } from "./rollout";

export function RolloutBar({ replicas: { desired, total, updated } }: { replicas: Replicas }): VNode {
  return (
    <div class="app-rollout-bar" role="img" aria-label={`${updated} of ${desired} replicas updated`}>
      <i style={{ width: `${(updated / Math.max(total, desired, 1)) * 100}%` }} />
    </div>
  );
}
