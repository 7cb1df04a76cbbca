// Controls that select one of a few views.
import type { ComponentChildren, TargetedKeyboardEvent, VNode } from "preact";
import { useId, useLayoutEffect } from "preact/hooks";

export interface TabsProps {
  /** The accessible name of the tab list. */
  label: string;
  tabs: readonly { id: string; label: string; count?: number }[];
  selected: string;
  onSelect: (id: string) => void;
  /** The content of the selected tab. */
  children?: ComponentChildren;
}

/** Arrow keys move the focus and Enter selects, because a tab can open a terminal that takes the focus. */
function moveFocus(event: TargetedKeyboardEvent<HTMLElement>): void {
  const buttons = [...event.currentTarget.querySelectorAll("button")];
  const current = buttons.findIndex((button) => button === event.target);
  const targets: Record<string, number> = { ArrowLeft: current - 1, ArrowRight: current + 1, Home: 0, End: -1 };
  const target = targets[event.key];
  if (target === undefined) return;
  event.preventDefault();
  buttons.at(target % buttons.length)?.focus();
}

export function Tabs({ label, tabs, selected, onSelect, children }: TabsProps): VNode {
  const prefix = useId();
  const active = tabs.find(({ id }) => id === selected)?.id ?? tabs[0]?.id;
  // On a phone, a link can select a tab beyond the edge of the list.
  useLayoutEffect(() => {
    const tab = document.getElementById(`${prefix}-${active ?? ""}`);
    const list = tab?.parentElement;
    if (tab && list) list.scrollLeft = tab.offsetLeft - (list.clientWidth - tab.offsetWidth) / 2;
  }, [prefix, active]);
  return (
    <>
      <div class="tabs" role="tablist" aria-label={label} onKeyDown={moveFocus}>
        {tabs.map(({ id, label, count }) => (
          <button
            key={id}
            id={`${prefix}-${id}`}
            type="button"
            role="tab"
            aria-selected={id === active}
            tabIndex={id === active ? 0 : -1}
            onClick={() => onSelect(id)}
          >
            {label}
            {count !== undefined && <span class="count">{count}</span>}
          </button>
        ))}
      </div>
      {children && (
        <div key={active} class="tab-panel stack" role="tabpanel" aria-labelledby={`${prefix}-${active ?? ""}`}>
          {children}
        </div>
      )}
    </>
  );
}

export interface SegmentedProps<T extends string> {
  label: string;
  options: readonly { value: T; label: string }[];
  value: T;
  onChange: (value: T) => void;
}

/** A compact choice, such as the time range of a chart. */
export function Segmented<T extends string>({ label, options, value, onChange }: SegmentedProps<T>): VNode {
  return (
    <div class="segmented" role="group" aria-label={label}>
      {options.map((option) => (
        <button
          key={option.value}
          type="button"
          aria-pressed={option.value === value}
          onClick={() => onChange(option.value)}
        >
          {option.label}
        </button>
      ))}
    </div>
  );
}
