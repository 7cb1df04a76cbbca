// Decides how the fields of an object of any kind are shown, and finds its references to other objects.
import type { DiscoveredResource } from "../api/catalog";
import { groupOf, type KubeObject } from "../api/objects";

export type Fields = Record<string, unknown>;

export interface Reference {
  kind: string;
  name: string;
  /** Absent if the reference does not state it. */
  group?: string;
  namespace?: string;
}

const MAX_TABLE_COLUMNS = 6;
/** Fields whose value is the name of an object. */
const NAME_FIELDS = new Map([
  ["secretName", "Secret"],
  ["serviceAccountName", "ServiceAccount"],
  ["nodeName", "Node"],
  ["claimName", "PersistentVolumeClaim"],
  ["volumeName", "PersistentVolume"],
  ["storageClassName", "StorageClass"],
  ["ingressClassName", "IngressClass"],
  ["priorityClassName", "PriorityClass"],
]);
/** Fields whose `name` is the name of an object. */
const PARENT_FIELDS = new Map([
  ["service", "Service"],
  ["configMap", "ConfigMap"],
  ["configMapRef", "ConfigMap"],
  ["secretRef", "Secret"],
  ["imagePullSecrets", "Secret"],
]);

export function isFields(value: unknown): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export function isEmpty(value: unknown): boolean {
  return value === null || value === undefined || (typeof value === "object" && Object.keys(value).length === 0);
}

/** Whether the value fits in one cell: a scalar or a list of scalars. */
export function isFlat(value: unknown): boolean {
  return Array.isArray(value) ? value.every((item) => typeof item !== "object") : !isFields(value);
}

/** The columns, if the items are records of a few flat fields. */
export function tableKeys(items: readonly unknown[]): string[] | undefined {
  if (!items.every((item) => isFields(item) && Object.values(item).every(isFlat))) return undefined;
  const keys = [...new Set(items.flatMap((item) => Object.keys(item as Fields)))];
  keys.sort((a, b) => Number(b === "name") - Number(a === "name"));
  return keys.length > 0 && keys.length <= MAX_TABLE_COLUMNS ? keys : undefined;
}

/** The sections of the details, without the fields that have a card of their own. */
export function sectionsOf(object: KubeObject): { title: string; fields: Fields }[] {
  const hasData = object.apiVersion === "v1" && (object.kind === "Secret" || object.kind === "ConfigMap");
  const shown = ["apiVersion", "kind", "metadata", ...(hasData ? ["data", "binaryData", "stringData"] : [])];
  const { spec, status } = object as Fields;
  if (isFields(spec)) shown.push("spec");
  if (isFields(status)) shown.push("status");
  return [
    { title: "Fields", fields: without(object, shown) },
    // An empty field of a spec can have a meaning, so it stays.
    { title: "Spec", fields: isFields(spec) ? spec : {} },
    { title: "Status", fields: without(status, conditionsOf(object).length > 0 ? ["conditions"] : []) },
  ].filter(({ fields }) => !isEmpty(fields));
}

export interface Condition {
  type: string;
  status: string;
  reason: string;
  message: string;
  since: string;
}

/** A custom resource can have anything in `status.conditions`. */
export function conditionsOf(object: KubeObject): Condition[] {
  const { status } = object as Fields;
  const conditions: unknown[] = isFields(status) && Array.isArray(status.conditions) ? status.conditions : [];
  return conditions
    .filter(isFields)
    .map((condition) => ({
      type: textOf(condition.type) ?? "",
      status: textOf(condition.status) ?? "Unknown",
      reason: textOf(condition.reason) ?? "",
      message: textOf(condition.message) ?? "",
      since: textOf(condition.lastTransitionTime) ?? textOf(condition.lastUpdateTime) ?? "",
    }))
    .filter(({ type }) => type !== "");
}

/** The object that `record[key]` names. `parent` is the name of the field that holds the record. */
export function referenceAt(record: Fields, key: string, parent: string): Reference | undefined {
  const name = textOf(record[key]);
  if (!name) return undefined;
  const kind = key === "name" ? (textOf(record.kind) ?? PARENT_FIELDS.get(parent)) : NAME_FIELDS.get(key);
  if (!kind) return undefined;
  if (key !== "name") return { kind, name };
  const apiVersion = textOf(record.apiVersion);
  const group = apiVersion ? groupOf(apiVersion) : (textOf(record.apiGroup) ?? textOf(record.group));
  return { kind, name, group, namespace: textOf(record.namespace) };
}

/** Links do not carry a version, so a reference to an old version still resolves. */
export function resolveKind(
  resources: readonly DiscoveredResource[] | undefined,
  { kind, group }: Pick<Reference, "kind" | "group">,
): DiscoveredResource | undefined {
  return resources?.find((resource) => resource.kind === kind && (group === undefined || resource.group === group));
}

function without(record: unknown, keys: string[]): Fields {
  const entries = Object.entries(isFields(record) ? record : {});
  return Object.fromEntries(entries.filter(([key, value]) => !keys.includes(key) && !isEmpty(value)));
}

function textOf(value: unknown): string | undefined {
  return typeof value === "string" ? value : undefined;
}
