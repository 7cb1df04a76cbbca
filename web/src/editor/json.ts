// JSON values that keep 64-bit integers exact. `JSON.parse` rounds integers above 2^53.

export type Json = null | boolean | number | bigint | string | Json[] | JsonObject;
export interface JsonObject {
  [key: string]: Json;
}

export function parseJson(text: string): Json {
  if (!/\d{16}/.test(text)) return JSON.parse(text) as Json;
  // Large integers pass through the parser as strings with a prefix that no stored string can have predicted.
  const prefix = `${crypto.getRandomValues(new Uint32Array(4)).join("-")}:`;
  let isInString = false;
  const quoted = text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInString = !isInString;
    const isLarge = !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? `"${prefix}${token}"` : token;
  });
  return JSON.parse(quoted, (_, value: unknown) =>
    typeof value === "string" && value.startsWith(prefix) ? BigInt(value.slice(prefix.length)) : value,
  ) as Json;
}

export function stringifyJson(value: Json): string {
  if (typeof value === "bigint") return value.toString();
  if (Array.isArray(value)) return `[${value.map(stringifyJson).join(",")}]`;
  if (!isObject(value)) return JSON.stringify(value);
  const fields = Object.entries(value).map(([key, item]) => `${JSON.stringify(key)}:${stringifyJson(item)}`);
  return `{${fields.join(",")}}`;
}

export function isObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** The value at a path. It reads only own properties, because `constructor` is a valid key of a ConfigMap. */
export function valueAt(value: unknown, ...path: string[]): Json | undefined {
  let current = value;
  for (const key of path) current = isObject(current) && Object.hasOwn(current, key) ? current[key] : undefined;
  return current as Json | undefined;
}

/** The string at a path, or "". */
export function textAt(value: unknown, ...path: string[]): string {
  const found = valueAt(value, ...path);
  return typeof found === "string" ? found : "";
}

export function keysOf(...values: unknown[]): string[] {
  return [...new Set(values.filter(isObject).flatMap((value) => Object.keys(value)))];
}

export function isEqual(left: Json | undefined, right: Json | undefined): boolean {
  if (Array.isArray(left) && Array.isArray(right)) {
    return left.length === right.length && left.every((item, index) => isEqual(item, right[index]));
  }
  if (!isObject(left) || !isObject(right)) return left === right;
  return keysOf(left, right).every((key) => isEqual(valueAt(left, key), valueAt(right, key)));
}

/** A copy with the given fields set. The value `undefined` removes a field. */
export function withFields(object: Json | undefined, fields: Record<string, Json | undefined>): JsonObject {
  const entries = Object.entries({ ...(isObject(object) ? object : {}), ...fields });
  return Object.fromEntries(entries.filter((entry): entry is [string, Json] => entry[1] !== undefined));
}

export function withMetadata(object: JsonObject, fields: Record<string, Json | undefined>): JsonObject {
  return { ...object, metadata: withFields(object.metadata, fields) };
}
