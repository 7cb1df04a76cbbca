// Text of any length from the cluster. A long text is shortened until the user expands it.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { Button } from "../ui";

export function LongText({ text, limit = 240 }: { text: string; limit?: number }): VNode {
  const [isExpanded, setExpanded] = useState(false);
  if (text.length <= limit) return <span class="resources-text">{text}</span>;
  return (
    <span class="resources-text">
      {isExpanded ? text : `${text.slice(0, limit)}…`}{" "}
      <Button small variant="ghost" expanded={isExpanded} onClick={() => setExpanded(!isExpanded)}>
        {isExpanded ? "Show less" : "Show all"}
      </Button>
    </span>
  );
}
