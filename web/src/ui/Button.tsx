// Buttons, and links that look like buttons.
import { LoaderCircle, type LucideIcon } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";

export interface ButtonProps {
  /** A view has at most one primary button. */
  variant?: "default" | "primary" | "danger" | "ghost";
  small?: boolean;
  icon?: LucideIcon;
  /** The accessible name. Required if the button has only an icon. */
  label?: string;
  title?: string;
  /** The result of `useCan`. If false, the button is disabled and its tooltip gives the reason. */
  allowed?: boolean;
  disabled?: boolean;
  busy?: boolean;
  /** Makes the button a toggle. */
  pressed?: boolean;
  /** For a button that shows and hides content. */
  expanded?: boolean;
  /** Makes the button a link. */
  href?: string;
  type?: "button" | "submit";
  /** The ID of the form to submit, if the button is outside the form. */
  form?: string;
  onClick?: (event: MouseEvent) => unknown;
  children?: ComponentChildren;
}

export function Button(props: ButtonProps): VNode {
  const { variant = "default", small, icon: Icon, label, allowed = true, busy, href, children } = props;
  const isDisabled = !allowed || props.disabled || busy;
  const size = small ? 13 : 15;
  const shared = {
    class: `button button-${variant}${small ? " button-small" : ""}${children === undefined ? " button-icon" : ""}`,
    title: allowed ? (props.title ?? label) : "You do not have permission for this action.",
    "aria-label": label,
    onClick: props.onClick,
  };
  const content = (
    <>
      {busy ? <LoaderCircle class="spin" size={size} /> : Icon && <Icon size={size} />}
      {children}
    </>
  );
  if (href !== undefined && !isDisabled)
    return (
      <a {...shared} href={href}>
        {content}
      </a>
    );
  return (
    <button
      {...shared}
      type={props.type ?? "button"}
      form={props.form}
      disabled={isDisabled}
      aria-pressed={props.pressed}
      aria-expanded={props.expanded}
    >
      {content}
    </button>
  );
}
