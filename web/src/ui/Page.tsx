// The layout of a page: its heading, its actions and a column of content.
import type { ComponentChildren, VNode } from "preact";
import { useEffect } from "preact/hooks";

export interface PageProps {
  /** Also the title of the browser tab. */
  title: string;
  /** Shown beside the title. */
  badge?: ComponentChildren;
  subtitle?: ComponentChildren;
  /** The pages above this page. */
  breadcrumbs?: readonly { label: string; href?: string }[];
  actions?: ComponentChildren;
  /** Makes the page as high as the window, for a child that scrolls (`flex: 1; min-height: 0`). */
  fill?: boolean;
  children?: ComponentChildren;
}

export function Page({ title, badge, subtitle, breadcrumbs, actions, fill, children }: PageProps): VNode {
  useEffect(() => {
    document.title = `${title} · Shoal`;
  }, [title]);
  return (
    <div class={fill ? "page page-fill" : "page"}>
      <header class="page-header">
        <div class="page-heading">
          {breadcrumbs && (
            <nav class="breadcrumbs" aria-label="Breadcrumb">
              {breadcrumbs.map(({ label, href }) => (href ? <a href={href}>{label}</a> : <span>{label}</span>))}
            </nav>
          )}
          <div class="row">
            <h1>{title}</h1>
            {badge}
          </div>
          {subtitle && <div class="muted wrap">{subtitle}</div>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </header>
      {children}
    </div>
  );
}
