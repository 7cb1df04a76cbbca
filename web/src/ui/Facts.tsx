// Labelled values.
import type { ComponentChildren, VNode } from "preact";

export type Fact = readonly [label: string, value: ComponentChildren];

export interface FactsProps {
  /** A fact is omitted if its value is undefined, null, false or "". */
  items: readonly Fact[];
  /** Puts the facts side by side, with each label above its value. */
  inline?: boolean;
}

export function Facts({ items, inline }: FactsProps): VNode {
  const shown = items.filter(([, value]) => value !== undefined && value !== null && value !== false && value !== "");
  return (
    <dl class={inline ? "facts facts-inline" : "facts"}>
      {shown.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** A headline figure. The children are its caption. */
export function Stat({
  label,
  value,
  children,
}: {
  label: string;
  value: ComponentChildren;
  children?: ComponentChildren;
}): VNode {
  return (
    <div class="stat">
      <span class="muted small">{label}</span>
      <span class="stat-value numeric">{value}</span>
      {children && <div class="muted small">{children}</div>}
    </div>
  );
}
