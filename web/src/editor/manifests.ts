// Turns the editor's text into the objects to write.
import { isObject, type Json, type JsonObject, textAt, withFields, withMetadata } from "./json";
import { merge } from "./merge";
import { hideValues, rejectPlaceholders } from "./secrets";
import { parseValues, toYaml } from "./yaml";

export const MAX_OBJECTS = 200;
const IDENTITY = [["apiVersion"], ["kind"], ["metadata", "name"], ["metadata", "namespace"]];

/** An object without the metadata that the server changes on every write. */
export function withoutBookkeeping(object: JsonObject): JsonObject {
  return withMetadata(object, { managedFields: undefined, resourceVersion: undefined, generation: undefined });
}

/** The text that the editor shows for a stored object. */
export function objectText(object: JsonObject, isRevealed: boolean): string {
  const shown = withoutBookkeeping(object);
  return toYaml(isRevealed ? shown : hideValues(shown));
}

/**
 * The object that results if the edit from `originalText` to `text` is applied to `base`.
 * A field that the user did not touch keeps its stored value, even if the text shows a placeholder.
 */
export function readEdit(base: JsonObject, originalText: string, text: string): JsonObject {
  const [original] = parseValues(originalText);
  const [edited, ...others] = parseValues(text);
  if (!isObject(original) || !isObject(edited) || others.length > 0) {
    throw new Error("The text must contain exactly one object. To add objects, use the Create page.");
  }
  const changed = IDENTITY.find((path) => textAt(edited, ...path) !== textAt(base, ...path));
  if (changed) throw new Error(`${changed.join(".")} cannot be changed. To create a copy, use the Create page.`);
  const { value } = merge(original, edited, withoutBookkeeping(base));
  rejectPlaceholders(value);
  return withoutBookkeeping(value);
}

/** The objects of a text with any number of documents and lists. Namespaces and CRDs come first. */
export function readManifests(text: string): JsonObject[] {
  const objects = parseValues(text).flatMap(expandList).map(validate);
  if (objects.length === 0) throw new Error("The text contains no object.");
  if (objects.length > MAX_OBJECTS) throw new Error(`The text has more than ${MAX_OBJECTS} objects. Use shoal apply.`);
  const isFirst = (object: JsonObject): boolean => isNamespace(object) || isDefinition(object);
  return [...objects.filter(isFirst), ...objects.filter((object) => !isFirst(object))];
}

/** For example "Deployment shop/web". */
export function titleOf(object: JsonObject): string {
  const name = textAt(object, "metadata", "name") || `${textAt(object, "metadata", "generateName")}*`;
  return `${textAt(object, "kind")} ${[textAt(object, "metadata", "namespace"), name].filter(Boolean).join("/")}`;
}

export function isNamespace(object: JsonObject): boolean {
  return object.apiVersion === "v1" && object.kind === "Namespace";
}

export function isDefinition(object: JsonObject): boolean {
  return object.apiVersion === "apiextensions.k8s.io/v1" && object.kind === "CustomResourceDefinition";
}

/** Returns the group and the version. The core group is "". */
export function splitApiVersion(apiVersion: string): { group: string; version: string } {
  const slash = apiVersion.lastIndexOf("/");
  return { group: apiVersion.slice(0, Math.max(slash, 0)), version: apiVersion.slice(slash + 1) };
}

/** The discovery path, such as `apis/apps/v1`, or `undefined` if the apiVersion is malformed. */
export function groupVersionPath(apiVersion: string): string | undefined {
  if (!/^([a-z\d][a-z\d.-]*\/)?[a-z][a-z\d-]*$/.test(apiVersion)) return undefined;
  return `${apiVersion.includes("/") ? "apis" : "api"}/${apiVersion}`;
}

function expandList(value: Json): Json[] {
  if (!isObject(value) || !textAt(value, "kind").endsWith("List") || !Array.isArray(value.items)) return [value];
  // The items of a typed list, such as a PodList, can omit their type.
  const types = { apiVersion: textAt(value, "apiVersion"), kind: textAt(value, "kind").slice(0, -"List".length) };
  return value.items.flatMap((item) => expandList(isObject(item) ? withFields(types, item) : item));
}

function isComposeFile(value: JsonObject): boolean {
  if ("apiVersion" in value || "kind" in value) return false;
  return isObject(value.services) || Array.isArray(value.include);
}

function validate(value: Json, index: number): JsonObject {
  const fail = (cause: string): Error => new Error(`Object ${index + 1}: ${cause}`);
  if (!isObject(value)) throw fail("the document must be a mapping with apiVersion, kind and metadata.");
  if (isComposeFile(value)) throw new Error("This is a Compose file. Run `shoal compose up` in its directory.");
  if (!groupVersionPath(textAt(value, "apiVersion"))) throw fail("apiVersion is missing or malformed.");
  if (!textAt(value, "kind")) throw fail("kind is missing.");
  if (!textAt(value, "metadata", "name") && !textAt(value, "metadata", "generateName")) {
    throw fail("metadata.name is missing or is not a string.");
  }
  const namespace = isObject(value.metadata) ? (value.metadata.namespace ?? "") : "";
  if (typeof namespace !== "string") throw fail("metadata.namespace is not a string. Quote it.");
  rejectPlaceholders(value);
  // An exported manifest names the UID and the version of another object.
  return withMetadata(withoutBookkeeping(value), { uid: undefined });
}
