import type { VNode } from "preact";

/** Shows the parts of a text that are between backticks as code. */
export function InlineCode({ text }: { text: string }): VNode {
  return <>{text.split("`").map((part, index) => (index % 2 === 1 ? <code>{part}</code> : part))}</>;
}
