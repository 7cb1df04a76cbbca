// The three-way merge that applies the user's edit to an object that has changed since the edit began.
import { isEqual, isObject, type Json, type JsonObject, keysOf, textAt, valueAt } from "./json";

/** `undefined` is an absent field. */
type Field = Json | undefined;

export interface Merged {
  /** Has the user's value in each conflict. */
  value: JsonObject;
  /** The paths of the fields that both sides changed to different values. */
  conflicts: string[];
}

export function merge(base: JsonObject, mine: JsonObject, theirs: JsonObject): Merged {
  const conflicts: string[] = [];
  return { value: mergeObjects(base, mine, theirs, "", conflicts), conflicts };
}

/** The path and the old value of each field that differs. */
export function changedFields(before: Field, after: Field, path = ""): [string, Json][] {
  if (isEqual(before, after)) return [];
  if (isObject(before) && isObject(after)) {
    return keysOf(before, after).flatMap((key) =>
      changedFields(valueAt(before, key), valueAt(after, key), childPath(path, key)),
    );
  }
  if (Array.isArray(before) && Array.isArray(after) && before.length === after.length) {
    return before.flatMap((item, index) => changedFields(item, after[index], `${path}[${index}]`));
  }
  return [[path, before ?? null]];
}

function mergeField(base: Field, mine: Field, theirs: Field, path: string, conflicts: string[]): Field {
  if (isEqual(mine, base)) return theirs;
  if (isEqual(theirs, base) || isEqual(theirs, mine)) return mine;
  if (isObject(mine) && isObject(theirs)) return mergeObjects(base, mine, theirs, path, conflicts);
  const [baseItems, myItems, theirItems] = [base ?? [], mine, theirs].map(itemsByName);
  const order = baseItems && myItems && theirItems && mergeOrder(baseItems, myItems, theirItems);
  if (order) {
    return order
      .map((name) =>
        mergeField(baseItems.get(name), myItems.get(name), theirItems.get(name), `${path}[${name}]`, conflicts),
      )
      .filter((item) => item !== undefined);
  }
  conflicts.push(path);
  return mine;
}

function mergeObjects(base: Field, mine: Json, theirs: Json, path: string, conflicts: string[]): JsonObject {
  const entries = keysOf(theirs, mine).flatMap((key): [string, Json][] => {
    const at = childPath(path, key);
    const value = mergeField(valueAt(base, key), valueAt(mine, key), valueAt(theirs, key), at, conflicts);
    return value === undefined ? [] : [[key, value]];
  });
  return Object.fromEntries(entries);
}

type Items = Map<string, Json>;

/** The items of a list such as `containers` or `env`. Lists without unique names merge only as a whole. */
function itemsByName(list: Field): Items | undefined {
  if (!Array.isArray(list)) return undefined;
  const items = new Map(list.map((item) => [textAt(item, "name"), item]));
  return items.size === list.length && !items.has("") ? items : undefined;
}

/** The names of both sides in merged order, or `undefined` if each side reordered the list in its own way. */
function mergeOrder(base: Items, mine: Items, theirs: Items): string[] | undefined {
  const isShared = (name: string): boolean => base.has(name) && mine.has(name) && theirs.has(name);
  const [baseOrder, myOrder, theirOrder] = [base, mine, theirs].map((items) => [...items.keys()].filter(isShared));
  const hasMoved = !isEqual(myOrder, baseOrder);
  if (hasMoved && !isEqual(theirOrder, baseOrder) && !isEqual(theirOrder, myOrder)) return undefined;
  const order = [...(hasMoved ? mine : theirs).keys()];
  // Order matters for init containers and `env`, so an added item stays behind its predecessor.
  let position = 0;
  for (const name of (hasMoved ? theirs : mine).keys()) {
    if (!order.includes(name)) order.splice(position, 0, name);
    position = order.indexOf(name) + 1;
  }
  return order;
}

function childPath(path: string, key: string): string {
  return path ? `${path}.${key}` : key;
}
