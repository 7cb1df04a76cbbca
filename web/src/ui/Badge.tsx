// Health indicators and tags. Each state has its own icon, so that colour is never the only signal.
import {
  CircleCheck,
  CircleDashed,
  CirclePause,
  CircleQuestionMark,
  CircleX,
  type LucideIcon,
  TriangleAlert,
} from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { type Health, HEALTH_LABELS } from "./health";

export const HEALTH_ICONS: Record<Health, LucideIcon> = {
  healthy: CircleCheck,
  progressing: CircleDashed,
  degraded: TriangleAlert,
  failed: CircleX,
  suspended: CirclePause,
  unknown: CircleQuestionMark,
};

export interface BadgeProps {
  health: Health;
  /** Omits the background, for the rows of a long list. */
  plain?: boolean;
  title?: string;
  /** Default: the name of the state. */
  children?: ComponentChildren;
}

export function Badge({ health, plain, title, children }: BadgeProps): VNode {
  const Icon = HEALTH_ICONS[health];
  return (
    <span class={plain ? "badge badge-plain" : "badge"} data-health={health} title={title}>
      <Icon size={13} />
      <span class="truncate">{children ?? HEALTH_LABELS[health]}</span>
    </span>
  );
}

/** The state's icon without text. */
export function HealthIcon({ health, size = 16, label }: { health: Health; size?: number; label?: string }): VNode {
  const Icon = HEALTH_ICONS[health];
  return <Icon class="toned" data-health={health} size={size} role="img" aria-label={label ?? HEALTH_LABELS[health]} />;
}

/** A neutral chip for a label, a role or a kind. */
export function Tag({ title, children }: { title?: string; children: ComponentChildren }): VNode {
  return (
    <span class="tag" title={title}>
      {children}
    </span>
  );
}
