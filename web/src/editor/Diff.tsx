// Draws a unified diff. The values of a Secret stay hidden until the user asks for them.
import { Eye, EyeOff, UnfoldVertical } from "lucide-preact";
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { Button, formatCount } from "../ui";
import { type DiffLine, diffRows } from "./lines";
import { hideValues, isSecret } from "./secrets";
import { toYaml } from "./yaml";

const ROWS_PER_PAGE = 1000;
const SIGNS = { added: "+", removed: "-", none: " " };

export interface DiffProps {
  /** `undefined` stands for an object that does not exist. */
  before: unknown;
  after: unknown;
}

export function Diff({ before, after }: DiffProps): VNode {
  const [isRevealed, setRevealed] = useState(false);
  const beforeText = useMemo(() => textOf(isRevealed ? before : hideValues(before)), [before, isRevealed]);
  const afterText = useMemo(() => textOf(isRevealed ? after : hideValues(after, before)), [before, after, isRevealed]);
  const rows = useMemo(() => diffRows(beforeText, afterText), [beforeText, afterText]);
  if (beforeText === afterText) return <p class="muted">No differences.</p>;
  return (
    <div class="stack tight">
      <div class="diff" role="group" aria-label="Changes">
        <Paged items={rows.map((row) => ("lines" in row ? <Gap lines={row.lines} /> : <Line {...row} />))} />
      </div>
      {(isSecret(before) || isSecret(after)) && (
        <div class="row">
          <RevealButton isRevealed={isRevealed} onChange={setRevealed} />
        </div>
      )}
    </div>
  );
}

export function RevealButton(props: { isRevealed: boolean; onChange: (isRevealed: boolean) => void }): VNode {
  const { isRevealed, onChange } = props;
  return (
    <Button icon={isRevealed ? EyeOff : Eye} onClick={() => onChange(!isRevealed)}>
      {isRevealed ? "Hide values" : "Show values"}
    </Button>
  );
}

function Paged({ items }: { items: VNode[] }): VNode {
  const [limit, setLimit] = useState(ROWS_PER_PAGE);
  return (
    <>
      {items.slice(0, limit)}
      {items.length > limit && (
        <Expander text="Show more of the diff" onClick={() => setLimit(limit + ROWS_PER_PAGE)} />
      )}
    </>
  );
}

function Gap({ lines }: { lines: DiffLine[] }): VNode {
  const [isOpen, setOpen] = useState(false);
  if (isOpen)
    return (
      <Paged
        items={lines.map((line) => (
          <Line {...line} />
        ))}
      />
    );
  return <Expander text={formatCount(lines.length, "unchanged line")} onClick={() => setOpen(true)} />;
}

function Expander({ text, onClick }: { text: string; onClick: () => void }): VNode {
  return (
    <button type="button" class="diff-gap" onClick={onClick}>
      <UnfoldVertical size={13} /> {text}
    </button>
  );
}

function Line({ change, text, before, after }: DiffLine): VNode {
  return (
    <div class="diff-line" data-change={change}>
      <span class="diff-number wide-only" aria-hidden="true" data-number={before} />
      <span class="diff-number wide-only" aria-hidden="true" data-number={after} />
      <span class="diff-sign">{SIGNS[change]}</span>
      <span class="diff-text" style={{ "--indent": `${Math.max(text.search(/\S/), 0) + 2}ch` }}>
        {text}
      </span>
    </div>
  );
}

function textOf(value: unknown): string {
  return value === undefined ? "" : toYaml(value);
}
