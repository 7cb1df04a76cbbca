// The product's mark and name. index.html has the same drawing as its icon.
import type { VNode } from "preact";

const FISH = "l3.5 2.2q5-4.7 10 .8-5 5.5-10 .8l-3.5 2.2z";

export function Logo({ size = 24 }: { size?: number }): VNode {
  return (
    <span class="logo">
      <svg width={size} height={size} viewBox="0 0 32 32" aria-hidden="true">
        <rect width="32" height="32" rx="8" fill="var(--accent)" />
        <path fill="var(--on-accent)" d={`M5 6.5${FISH}M14 13${FISH}M5 19.5${FISH}`} />
      </svg>
      Shoal
    </span>
  );
}
