// Looks up fields in the server's OpenAPI v3 documents.
import { isMap, isScalar, isSeq } from "yaml";
import { request } from "../api/request";
import { ITEM } from "./cursor";
import { valueAt } from "./json";
import { groupVersionPath, splitApiVersion } from "./manifests";
import { type Problem, problemAt } from "./yaml";

const MAX_CACHED_DOCUMENTS = 12;
/** A CRD can change, and a failed request is repeated after this time. */
const CACHE_MS = 60_000;
const MAX_REFERENCE_DEPTH = 8;

export interface Schema {
  $ref?: string;
  allOf?: Schema[];
  type?: string;
  description?: string;
  enum?: unknown[];
  required?: string[];
  properties?: Record<string, Schema>;
  additionalProperties?: Schema | boolean;
  items?: Schema;
  "x-kubernetes-group-version-kind"?: { group: string; version: string; kind: string }[];
  "x-kubernetes-preserve-unknown-fields"?: boolean;
  "x-kubernetes-embedded-resource"?: boolean;
}

/** The schema of one kind. */
export class KindSchema {
  constructor(
    private readonly root: Schema,
    private readonly definitions: Record<string, Schema>,
  ) {}

  /** The schema of the field at a path, with its references resolved. */
  at(path: readonly string[]): Schema | undefined {
    return path.reduce<Schema | undefined>((schema, step) => this.child(schema, step), this.resolve(this.root));
  }

  /** The keys of a YAML node that the schema does not have. */
  unknownFields(node: unknown, schema = this.at([])): Problem[] {
    if (!schema) return [];
    const descend = (child: unknown, step: string): Problem[] => {
      const childSchema = this.child(schema, step);
      return childSchema ? this.unknownFields(child, childSchema) : [];
    };
    if (isSeq(node)) return node.items.flatMap((item) => descend(item, ITEM));
    if (!isMap(node)) return [];
    const isOpen = schema["x-kubernetes-preserve-unknown-fields"] || schema["x-kubernetes-embedded-resource"];
    const isClosed = schema.properties && !schema.additionalProperties && !isOpen;
    return node.items.flatMap(({ key, value }) => {
      const name = isScalar(key) ? String(key.value) : "<<";
      const isUnknown = isClosed && name !== "<<" && !this.child(schema, name);
      return isUnknown ? [problemAt(key, `Unknown field "${name}".`)] : descend(value, name);
    });
  }

  private child(parent: Schema | undefined, step: string): Schema | undefined {
    if (step === ITEM) return this.resolve(parent?.items);
    const additional = typeof parent?.additionalProperties === "object" ? parent.additionalProperties : undefined;
    return this.resolve((valueAt(parent?.properties, step) as Schema | undefined) ?? additional);
  }

  private resolve(schema: Schema | undefined, depth = 0): Schema | undefined {
    // Kubernetes wraps a reference in `allOf` to give it the field's own description.
    const name = (schema?.$ref ?? schema?.allOf?.[0]?.$ref)?.split("/").at(-1);
    if (!name || depth > MAX_REFERENCE_DEPTH) return schema;
    return { ...this.resolve(this.definitions[name], depth + 1), ...schema };
  }
}

type Definitions = Record<string, Schema>;

const cache = new Map<string, { expires: number; definitions: Promise<Definitions> }>();

/** Returns `undefined` if the server has no schema for the kind. The editor then works without help. */
export async function loadSchema(apiVersion: string, kind: string): Promise<KindSchema | undefined> {
  const path = groupVersionPath(apiVersion);
  if (!path || !kind) return undefined;
  const definitions = await loadDefinitions(path);
  const { group, version } = splitApiVersion(apiVersion);
  const root = Object.values(definitions).find((schema) =>
    schema["x-kubernetes-group-version-kind"]?.some(
      (is) => is.group === group && is.version === version && is.kind === kind,
    ),
  );
  return root && new KindSchema(root, definitions);
}

function loadDefinitions(path: string): Promise<Definitions> {
  const cached = cache.get(path);
  if (cached && cached.expires > performance.now()) return cached.definitions;
  const definitions = request<{ components?: { schemas?: Definitions } }>(`/openapi/v3/${path}`).then(
    (document) => document.components?.schemas ?? {},
    () => ({}),
  );
  cache.delete(path);
  cache.set(path, { expires: performance.now() + CACHE_MS, definitions });
  for (const oldest of [...cache.keys()].slice(0, -MAX_CACHED_DOCUMENTS)) cache.delete(oldest);
  return definitions;
}
