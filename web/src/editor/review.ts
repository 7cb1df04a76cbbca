// Builds the list of changes that the user reviews, and asks the server for their effect on pods.
import type { APIResourceList } from "kubernetes-types/meta/v1";
import type { Resource } from "../api/objects";
import { hasCode, request, toError } from "../api/request";
import { outcomeOf, type Preview, previewApply, type Previewer, previewEdit } from "./changes";
import { type JsonObject, stringifyJson, textAt, valueAt, withMetadata } from "./json";
import { groupVersionPath, isDefinition, isNamespace, readManifests, splitApiVersion } from "./manifests";

/** How long an apply waits for the server to serve the kind of a CRD that it has just created. */
const DEFINITION_TIMEOUT_MS = 15_000;
const DEFINITION_POLL_MS = 250;
/** The built-in groups with objects that can affect pods. The server plans only built-in kinds. */
const PLANNED_GROUPS = /^(|apps|batch|policy|autoscaling|(scheduling|storage|node)\.k8s\.io)$/;

/** One object of the text. It has a `preview`, an `error`, or both after a failed write. */
export interface Change {
  manifest: JsonObject;
  previewer?: Previewer;
  preview?: Preview;
  error?: Error;
  /** The object changed after the user's review, and `preview` is new. */
  isStale?: boolean;
  /** The object as it was written. */
  stored?: JsonObject;
}

export interface PodForecast {
  changes: { pod: string; change: string; node: string }[];
  evictedElsewhere: number;
  settled: boolean;
}

export function isPending({ preview, stored }: Change): boolean {
  return preview !== undefined && !stored && outcomeOf(preview) !== "none";
}

export async function reviewEdit(resource: Resource, base: JsonObject, edited: JsonObject): Promise<Change[]> {
  const previewer = (): Promise<Preview> => previewEdit(resource, base, edited);
  return [{ manifest: edited, previewer, preview: await previewer() }];
}

/** Makes a dry run of each object of a text. `namespace` applies to the objects that name none. */
export async function reviewManifests(text: string, namespace: string): Promise<Change[]> {
  const changes: Change[] = [];
  const discovered = new Map<string, Resource | undefined>();
  for (const given of readManifests(text)) {
    try {
      const type = `${textAt(given, "apiVersion")} ${textAt(given, "kind")}`;
      if (!discovered.has(type)) discovered.set(type, await discover(given));
      changes.push(await reviewManifest(given, namespace, discovered.get(type), changes));
    } catch (thrown) {
      changes.push({ manifest: given, error: toError(thrown) });
    }
  }
  return changes;
}

/** Returns `undefined` if no change can affect pods. */
export async function forecastPods(changes: readonly Change[]): Promise<PodForecast | undefined> {
  const objects = changes
    .filter(isPending)
    .flatMap(({ preview }) => (preview && isPlanned(preview) ? [preview.after] : []));
  if (objects.length === 0) return undefined;
  return request<PodForecast>("/shoal/v1/explain/plan", { method: "POST", body: stringifyJson({ objects }) });
}

async function reviewManifest(
  given: JsonObject,
  defaultNamespace: string,
  served: Resource | undefined,
  earlier: readonly Change[],
): Promise<Change> {
  const pending = earlier.filter(isPending).map(({ manifest }) => manifest);
  const defined = pending.map((definition) => definedResource(definition, given)).find(Boolean);
  const resource = served ?? defined;
  if (!resource) {
    throw new Error(`The server has no kind ${textAt(given, "kind")} in ${textAt(given, "apiVersion")}.`);
  }
  // Like kubectl, ignore a namespace on a cluster-scoped object.
  const namespace = resource.namespaced ? textAt(given, "metadata", "namespace") || defaultNamespace : undefined;
  const manifest = withMetadata(given, { namespace });
  if (
    textAt(manifest, "metadata", "name") &&
    earlier.some((other) => identity(other.manifest) === identity(manifest))
  ) {
    throw new Error("The text contains this object twice. The second apply would remove the fields of the first.");
  }
  const isInNewNamespace = earlier.some(
    ({ manifest, preview }) =>
      preview && !preview.before && isNamespace(manifest) && textAt(manifest, "metadata", "name") === namespace,
  );
  const previewer = async (): Promise<Preview> => {
    if (!served) await waitUntilServed(manifest);
    return previewApply(resource, manifest);
  };
  if (served && !isInNewNamespace) return { manifest, previewer, preview: await previewer() };
  const dependsOn = served ? "Namespace" : "CustomResourceDefinition";
  const write = async (): Promise<JsonObject> => (await previewer()).write();
  const preview = { resource, after: manifest, conflicts: [], takeovers: [], warnings: [], dependsOn, write };
  return { manifest, previewer, preview };
}

function identity(object: JsonObject): string {
  const { group } = splitApiVersion(textAt(object, "apiVersion"));
  const name = `${textAt(object, "metadata", "namespace")}/${textAt(object, "metadata", "name")}`;
  return `${group} ${textAt(object, "kind")} ${name}`;
}

/** The resource of `object`, if `definition` is its CRD. */
function definedResource(definition: JsonObject, object: JsonObject): Resource | undefined {
  const { group, version } = splitApiVersion(textAt(object, "apiVersion"));
  const kind = textAt(object, "kind");
  const spec = isDefinition(definition) ? definition.spec : undefined;
  const versions = valueAt(spec, "versions");
  const hasVersion = Array.isArray(versions) && versions.some((entry) => textAt(entry, "name") === version);
  if (!hasVersion || textAt(spec, "group") !== group || textAt(spec, "names", "kind") !== kind) return undefined;
  const namespaced = textAt(spec, "scope") === "Namespaced";
  return { group, version, kind, plural: textAt(spec, "names", "plural"), namespaced };
}

/** Asks for the manifest's own version. The dashboard's list of kinds has only the preferred versions. */
async function discover(object: JsonObject): Promise<Resource | undefined> {
  const apiVersion = textAt(object, "apiVersion");
  try {
    const { resources } = await request<APIResourceList>(`/${groupVersionPath(apiVersion) ?? ""}`);
    const found = resources.find(({ name, kind }) => kind === object.kind && !name.includes("/"));
    return (
      found && { ...splitApiVersion(apiVersion), kind: found.kind, plural: found.name, namespaced: found.namespaced }
    );
  } catch (thrown) {
    if (hasCode(thrown, 404)) return undefined;
    throw thrown;
  }
}

async function waitUntilServed(object: JsonObject): Promise<void> {
  const deadline = performance.now() + DEFINITION_TIMEOUT_MS;
  while (!(await discover(object))) {
    if (performance.now() > deadline) throw new Error("The object's CustomResourceDefinition is not established.");
    await new Promise((resolve) => setTimeout(resolve, DEFINITION_POLL_MS));
  }
}

function isPlanned({ resource, after }: Preview): boolean {
  // These can be large and have no effect on pods. The scheduler's configuration is a ConfigMap in kube-system.
  if (resource.kind === "Secret") return false;
  if (resource.kind === "ConfigMap" && textAt(after, "metadata", "namespace") !== "kube-system") return false;
  return PLANNED_GROUPS.test(resource.group) && textAt(after, "metadata", "name") !== "";
}
