// The health states that all pages share, and their order.

export type Health = "healthy" | "progressing" | "degraded" | "failed" | "suspended" | "unknown";

export const HEALTH_WORST_FIRST: readonly Health[] = [
  "failed",
  "degraded",
  "progressing",
  "unknown",
  "suspended",
  "healthy",
];

export const HEALTH_LABELS: Record<Health, string> = {
  healthy: "Healthy",
  progressing: "Progressing",
  degraded: "Degraded",
  failed: "Failed",
  suspended: "Suspended",
  unknown: "Unknown",
};

/** Sorts the worse state first. */
export function compareHealth(a: Health, b: Health): number {
  return HEALTH_WORST_FIRST.indexOf(a) - HEALTH_WORST_FIRST.indexOf(b);
}

/** Returns "healthy" for an empty list. */
export function worstHealth(states: readonly Health[]): Health {
  return HEALTH_WORST_FIRST.find((health) => states.includes(health)) ?? "healthy";
}
