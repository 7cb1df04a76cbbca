// A dialog with a search field and a list of choices, operated by keyboard or pointer.
import { type LucideIcon, Search } from "lucide-preact";
import type { VNode } from "preact";
import { useId, useLayoutEffect, useState } from "preact/hooks";
import { Modal } from "../ui";
import type { Searchable } from "./search";

const MAX_SHOWN = 50;

export interface Choice extends Searchable {
  icon: LucideIcon;
  detail?: string;
  choose: () => void;
}

interface PickerProps {
  label: string;
  placeholder: string;
  query: string;
  onQuery: (query: string) => void;
  choices: readonly Choice[];
  /** Shown if there are no choices. */
  emptyText: string;
  onClose: () => void;
}

export function Picker({ label, placeholder, query, onQuery, choices, emptyText, onClose }: PickerProps): VNode {
  const listId = useId();
  const [position, setPosition] = useState(0);
  const shown = choices.slice(0, MAX_SHOWN);
  const active = Math.min(position, shown.length - 1);
  const activeId = active < 0 ? undefined : `${listId}-${active}`;
  useLayoutEffect(() => {
    if (activeId) document.getElementById(activeId)?.scrollIntoView({ block: "nearest" });
  }, [activeId]);
  const choose = (choice: Choice | undefined): void => {
    if (!choice) return;
    onClose();
    choice.choose();
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    if (event.key === "Enter" && !event.isComposing) choose(shown[active]);
    else if (event.key === "ArrowDown") setPosition(active + 1 < shown.length ? active + 1 : 0);
    else if (event.key === "ArrowUp") setPosition(active > 0 ? active - 1 : Math.max(shown.length - 1, 0));
    else return;
    event.preventDefault();
  };
  const onInput = (text: string): void => {
    setPosition(0);
    onQuery(text);
  };
  return (
    <Modal label={label} class="dialog picker" onClose={onClose}>
      <div class="picker-input">
        <Search size={16} />
        <input
          type="text"
          role="combobox"
          aria-label={label}
          aria-expanded={shown.length > 0}
          aria-controls={listId}
          aria-activedescendant={activeId}
          autocomplete="off"
          autocapitalize="off"
          spellcheck={false}
          placeholder={placeholder}
          value={query}
          onInput={(event) => onInput(event.currentTarget.value)}
          onKeyDown={onKeyDown}
        />
      </div>
      <div id={listId} class="picker-list" role="listbox" aria-label="Results" hidden={shown.length === 0}>
        {shown.map((choice, index) => (
          <div
            id={`${listId}-${index}`}
            role="option"
            aria-selected={index === active}
            onPointerMove={() => setPosition(index)}
            onClick={() => choose(choice)}
          >
            <choice.icon size={16} />
            <span class="truncate">{choice.label}</span>
            <span class="picker-detail truncate">{choice.detail}</span>
          </div>
        ))}
      </div>
      {shown.length === 0 && (
        <p class="picker-empty muted" role="status">
          {emptyText}
        </p>
      )}
      <PickerHelp omitted={choices.length - shown.length} />
    </Modal>
  );
}

function PickerHelp({ omitted }: { omitted: number }): VNode {
  return (
    <div class="picker-help row muted small wide-only">
      <span>
        <kbd>↑</kbd> <kbd>↓</kbd> Move
      </span>
      <span>
        <kbd>Enter</kbd> Select
      </span>
      <span class="grow">
        <kbd>Esc</kbd> Close
      </span>
      {omitted > 0 && <span>{omitted} more; type to narrow the list</span>}
    </div>
  );
}
