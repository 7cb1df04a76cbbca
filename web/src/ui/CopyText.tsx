// Text with a button that copies it.
import { Check, Copy } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { Button } from "./Button";
import { useAction } from "./useAction";

const CONFIRMATION_MS = 1500;

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }): VNode {
  const [isCopied, setCopied] = useState(false);
  const { run } = useAction();
  const copy = async (): Promise<void> => {
    if (!isSecureContext) throw new Error("the browser allows it only over HTTPS");
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), CONFIRMATION_MS);
  };
  return (
    <Button
      variant="ghost"
      small
      icon={isCopied ? Check : Copy}
      label={isCopied ? "Copied" : label}
      onClick={() => run(copy, { failure: "Failed to copy" })}
    />
  );
}

export interface CopyTextProps {
  text: string;
  /** The button's name, such as "Copy the join command". */
  label?: string;
  /** Draws a box, for a command. */
  block?: boolean;
}

export function CopyText({ text, label, block }: CopyTextProps): VNode {
  return (
    <span class={block ? "copy-text code-block" : "copy-text"}>
      <code>{text}</code>
      <CopyButton text={text} label={label} />
    </span>
  );
}
