// Replaces the values of a Secret with placeholders.
import { isEqual, isObject, type Json, keysOf, textAt, valueAt, withFields, withMetadata } from "./json";

/** Neither placeholder is valid base64, so the API server would reject it in `data`. */
export const HIDDEN = "(hidden)";
const HIDDEN_CHANGED = "(hidden, changed)";
const VALUE_PATHS = [["data"], ["stringData"], ["metadata", "annotations"]];

export function isSecret(object: unknown): boolean {
  return textAt(object, "kind") === "Secret" && textAt(object, "apiVersion") === "v1";
}

/** Hides the values of a Secret, and marks the values that differ from `previous`. Other values are returned as is. */
export function hideValues<T>(object: T, previous?: unknown): T | Json {
  if (!isObject(object) || !isSecret(object)) return object;
  const hide = (path: string[], isSensitive: (key: string, value: Json) => boolean): Json | undefined => {
    const values = valueAt(object, ...path);
    if (!isObject(values)) return values ? HIDDEN : values;
    const entries = Object.entries(values).map(([key, value]): [string, Json] => {
      const old = valueAt(previous, ...path, key);
      if (!isSensitive(key, value)) return [key, value];
      return [key, old === undefined || isEqual(old, value) ? HIDDEN : HIDDEN_CHANGED];
    });
    return Object.fromEntries(entries);
  };
  const hidden = withFields(object, { data: hide(["data"], () => true), stringData: hide(["stringData"], () => true) });
  return withMetadata(hidden, { annotations: hide(["metadata", "annotations"], isCopyOfSecret) });
}

/** Throws if a placeholder would be stored as a value, for example after the user renamed its key. */
export function rejectPlaceholders(object: Json): void {
  for (const path of isSecret(object) ? VALUE_PATHS : []) {
    const key = keysOf(valueAt(object, ...path)).find((key) => textAt(object, ...path, key).includes("(hidden"));
    if (key === undefined) continue;
    throw new Error(`${[...path, key].join(".")} contains the placeholder ${HIDDEN}. Replace it with the value.`);
  }
}

/** kubectl, kapp and other tools store a copy of the manifest in an annotation. */
function isCopyOfSecret(key: string, value: Json): boolean {
  return key.endsWith("last-applied-configuration") || /\b(data|stringData)\\?"?\s*:/.test(String(value));
}
