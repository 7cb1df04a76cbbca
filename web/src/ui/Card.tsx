// A titled section of a page.
import type { ComponentChildren, VNode } from "preact";
import { useId } from "preact/hooks";

export interface CardProps {
  /** Also names the card's region. */
  title?: ComponentChildren;
  subtitle?: ComponentChildren;
  actions?: ComponentChildren;
  /** Removes the padding, for a table or a list. */
  flush?: boolean;
  class?: string;
  children?: ComponentChildren;
}

export function Card({ title, subtitle, actions, flush, class: extraClass = "", children }: CardProps): VNode {
  const titleId = useId();
  return (
    <section class={`card ${extraClass}`} aria-labelledby={title ? titleId : undefined}>
      {(title || actions) && (
        <div class="card-header">
          {title && <h2 id={titleId}>{title}</h2>}
          {subtitle && <span class="muted small wrap">{subtitle}</span>}
          {actions && <div class="row">{actions}</div>}
        </div>
      )}
      <div class={flush ? "card-body card-flush" : "card-body"}>{children}</div>
    </section>
  );
}
