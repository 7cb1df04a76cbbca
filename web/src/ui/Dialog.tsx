// Modal dialogs. The browser's <dialog> traps the focus and closes on Escape.
import { X } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Notice } from "./Async";
import { Button, type ButtonProps } from "./Button";
import { type Task, useAction } from "./useAction";

interface ModalProps {
  label: string;
  class: string;
  onClose: () => void;
  children: ComponentChildren;
}

/** A dialog without header and footer. It is open while it is rendered. */
export function Modal({ label, class: className, onClose, children }: ModalProps): VNode {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    const opener = document.activeElement;
    dialog?.showModal();
    dialog?.querySelector<HTMLElement>("input:enabled, select:enabled, textarea:enabled")?.focus();
    return () => {
      dialog?.close();
      if (opener instanceof HTMLElement) opener.focus();
    };
  }, []);
  return (
    <dialog
      ref={ref}
      class={className}
      aria-label={label}
      onClose={onClose}
      onMouseDown={({ target }) => target === ref.current && onClose()}
    >
      {children}
    </dialog>
  );
}

export interface DialogProps {
  title: string;
  onClose: () => void;
  /** Buttons, with the primary button last. */
  footer?: ComponentChildren;
  /** For diffs and tables. */
  wide?: boolean;
  children?: ComponentChildren;
}

/** The dialog is open while it is rendered. */
export function Dialog({ title, onClose, footer, wide, children }: DialogProps): VNode {
  return (
    <Modal label={title} class={wide ? "dialog dialog-wide" : "dialog"} onClose={onClose}>
      <div class="dialog-header">
        <h2>{title}</h2>
        <Button variant="ghost" icon={X} label="Close" onClick={onClose} />
      </div>
      <div class="dialog-body stack" tabIndex={wide ? 0 : undefined}>
        {children}
      </div>
      {footer && <div class="dialog-footer row">{footer}</div>}
    </Modal>
  );
}

export interface Confirmation {
  /** For example "Delete Pod web-1?". */
  title: string;
  /** The consequences, and any form fields. */
  body?: ComponentChildren;
  /** The verb on the confirming button. */
  confirmLabel: string;
  /** If the task throws, the dialog stays open and shows the error. */
  onConfirm: Task;
  /** The toast after success. */
  success?: string;
  /** Disables the confirming button, for example while a field is invalid. */
  confirmDisabled?: boolean;
  wide?: boolean;
}

export function ConfirmDialog(props: Confirmation & { danger?: boolean; onClose: () => void }): VNode {
  const { title, body, confirmLabel, onConfirm, success, confirmDisabled, wide, danger, onClose } = props;
  const { run, busy, error } = useAction();
  const formId = useId();
  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    if (await run(onConfirm, { success, quiet: true })) onClose();
  };
  const footer = (
    <>
      <Button onClick={onClose}>Cancel</Button>
      <Button
        type="submit"
        form={formId}
        variant={danger ? "danger" : "primary"}
        busy={busy}
        disabled={confirmDisabled}
      >
        {confirmLabel}
      </Button>
    </>
  );
  return (
    <Dialog title={title} onClose={onClose} footer={footer} wide={wide}>
      <form id={formId} class="stack" onSubmit={(event) => void submit(event)}>
        {body}
        {error && <Notice health="failed">{error.message}</Notice>}
      </form>
    </Dialog>
  );
}

export type ConfirmButtonProps = Confirmation & Omit<ButtonProps, "title" | "onClick" | "href" | "type" | "form">;

/** A button that asks for confirmation before it runs `onConfirm`. */
export function ConfirmButton(props: ConfirmButtonProps): VNode {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button {...props} title={undefined} onClick={() => setOpen(true)} />
      {isOpen && <ConfirmDialog {...props} danger={props.variant === "danger"} onClose={() => setOpen(false)} />}
    </>
  );
}
