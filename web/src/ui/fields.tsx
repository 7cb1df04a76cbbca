// Form fields. Each has a label, and reports every change with the new value.
import { Search } from "lucide-preact";
import type { ComponentChildren, Ref, VNode } from "preact";
import { useId } from "preact/hooks";

interface FieldProps<T> {
  label: string;
  value: T;
  onChange: (value: T) => void;
  /** Shows the label only to screen readers, for example in a toolbar. */
  hideLabel?: boolean;
  hint?: ComponentChildren;
  error?: string;
  disabled?: boolean;
}

type FrameProps = Omit<FieldProps<never>, "value" | "onChange"> & { id: string; children: ComponentChildren };

function Field({ id, label, hideLabel, hint, error, children }: FrameProps): VNode {
  return (
    <div class="field">
      <label for={id} class={hideLabel ? "sr-only" : undefined}>
        {label}
      </label>
      {children}
      {(error || hint) && (
        <span id={`${id}-hint`} class="small toned" data-health={error ? "failed" : "unknown"}>
          {error || hint}
        </span>
      )}
    </div>
  );
}

export interface TextFieldProps extends FieldProps<string> {
  type?: "text" | "password" | "number";
  placeholder?: string;
  required?: boolean;
  min?: number;
  max?: number;
}

export function TextField(props: TextFieldProps): VNode {
  const { value, onChange, type = "text", placeholder, required, min, max, disabled, hint, error } = props;
  const id = useId();
  return (
    <Field {...props} id={id}>
      <input
        {...{ id, value, placeholder, required, min, max, disabled }}
        // Preact's types accept only one literal input type at a time.
        type={type as "text"}
        class="input"
        autocomplete="off"
        spellcheck={false}
        aria-invalid={Boolean(error)}
        aria-describedby={error || hint ? `${id}-hint` : undefined}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </Field>
  );
}

export interface SelectProps extends FieldProps<string> {
  options: readonly (string | { value: string; label: string })[];
}

export function Select(props: SelectProps): VNode {
  const { value, onChange, disabled } = props;
  const options = props.options.map((option) =>
    typeof option === "string" ? { value: option, label: option } : option,
  );
  const id = useId();
  return (
    <Field {...props} id={id}>
      <select
        id={id}
        class="input"
        value={value}
        disabled={disabled}
        onChange={(event) => onChange(event.currentTarget.value)}
      >
        {options.map((option) => (
          <option key={option.value} value={option.value}>
            {option.label}
          </option>
        ))}
      </select>
    </Field>
  );
}

export interface CheckboxProps {
  label: string;
  checked: boolean;
  onChange: (checked: boolean) => void;
  disabled?: boolean;
}

export function Checkbox({ label, checked, onChange, disabled }: CheckboxProps): VNode {
  return (
    <label class="checkbox">
      <input
        type="checkbox"
        checked={checked}
        disabled={disabled}
        onChange={(event) => onChange(event.currentTarget.checked)}
      />
      {label}
    </label>
  );
}

export interface SearchFieldProps extends Pick<FieldProps<string>, "label" | "value" | "onChange"> {
  /** Default: the label. */
  placeholder?: string;
  onKeyDown?: (event: KeyboardEvent) => void;
  inputRef?: Ref<HTMLInputElement>;
}

/** The frame focuses the page's first search field when the user presses "/". */
export function SearchField({ label, value, onChange, placeholder, onKeyDown, inputRef }: SearchFieldProps): VNode {
  return (
    <div class="search-field">
      <Search size={14} />
      <input
        ref={inputRef}
        type="search"
        class="input"
        aria-label={label}
        placeholder={placeholder ?? label}
        autocomplete="off"
        spellcheck={false}
        value={value}
        onInput={(event) => onChange(event.currentTarget.value)}
        onKeyDown={onKeyDown}
      />
    </div>
  );
}
