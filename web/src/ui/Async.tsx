// The loading, empty, forbidden and error states of a view.
import { Inbox, Info, Lock, type LucideIcon, SearchX } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import type { Loadable } from "../api/objects";
import { ApiError, hasCode } from "../api/request";
import { HEALTH_ICONS } from "./Badge";
import type { Health } from "./health";

export interface EmptyProps {
  title: string;
  icon?: LucideIcon;
  action?: ComponentChildren;
  /** The reason, or the next step. */
  children?: ComponentChildren;
}

export function Empty({ title, icon: Icon = Inbox, action, children }: EmptyProps): VNode {
  return (
    <div class="empty">
      <Icon size={20} />
      <strong>{title}</strong>
      {children && <div class="muted">{children}</div>}
      {action && <div class="row">{action}</div>}
    </div>
  );
}

export function Loading({ label = "Loading" }: { label?: string }): VNode {
  return (
    <div class="loading" role="status">
      <span class="sr-only">{label}</span>
      <i />
      <i />
      <i />
    </div>
  );
}

export interface NoticeProps {
  /** Default: neutral information. */
  health?: Health;
  title?: ComponentChildren;
  action?: ComponentChildren;
  children?: ComponentChildren;
}

/** A message that stays on the page. */
export function Notice({ health, title, action, children }: NoticeProps): VNode {
  const Icon = health ? HEALTH_ICONS[health] : Info;
  return (
    <div class="notice" data-health={health ?? "progressing"} role={health === "failed" ? "alert" : undefined}>
      <Icon class="toned" size={16} />
      <div class="grow">
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
      {action && <div class="row">{action}</div>}
    </div>
  );
}

/** A missing permission or object is an ordinary state, so only other errors look like failures. */
export function ErrorState({ error }: { error: Error }): VNode {
  if (hasCode(error, 403))
    return (
      <Empty icon={Lock} title="You do not have permission to see this">
        {error.message}
      </Empty>
    );
  if (hasCode(error, 404))
    return (
      <Empty icon={SearchX} title="Not found">
        {error.message}
      </Empty>
    );
  return (
    <Notice health="failed" title="Failed to load">
      {error.message}
    </Notice>
  );
}

export interface AsyncProps<T> {
  value: Loadable<T>;
  /** Replaces the content if the data is an empty array. */
  empty?: ComponentChildren;
  /** Replaces the default for status 403. `null` shows nothing. */
  forbidden?: ComponentChildren;
  children: (data: T) => ComponentChildren;
}

export function Async<T>({ value: { data, error, loading }, empty, forbidden, children }: AsyncProps<T>): VNode | null {
  if (data === undefined) {
    if (hasCode(error, 403) && forbidden !== undefined) return <>{forbidden}</>;
    if (error) return <ErrorState error={error} />;
    return loading ? <Loading /> : null;
  }
  const isEmpty = empty !== undefined && Array.isArray(data) && data.length === 0;
  // The frame's banner already reports network errors.
  return (
    <>
      {error instanceof ApiError && <Notice health="degraded">This data may be out of date: {error.message}</Notice>}
      {isEmpty ? empty : children(data)}
    </>
  );
}
