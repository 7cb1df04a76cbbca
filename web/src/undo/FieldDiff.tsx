// The changed fields of a write, as a diff with one key per field path.
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import { YamlDiff } from "../editor/YamlDiff";
import type { ChangedField } from "./api";

export function FieldDiff({ fields }: { fields: readonly ChangedField[] }): VNode {
  const sides = useMemo(() => ({ before: sideOf(fields, "before"), after: sideOf(fields, "after") }), [fields]);
  return <YamlDiff {...sides} />;
}

function sideOf(fields: readonly ChangedField[], side: "before" | "after"): object | undefined {
  const present = fields.filter((field) => field[side] !== null);
  // Two equal placeholders would look like no change.
  const valueOf = (field: ChangedField): unknown =>
    field.hidden && side === "after" && field.before !== null ? "(hidden, changed)" : field[side];
  return present.length > 0 ? Object.fromEntries(present.map((field) => [field.path, valueOf(field)])) : undefined;
}
