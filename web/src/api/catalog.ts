// Turns the API's aggregated discovery documents into a list of resources, and looks resources up.
import { apiVersionOf, qualifiedName, type Resource } from "./objects";

export interface DiscoveredResource extends Resource {
  verbs: string[];
  shortNames: string[];
  categories: string[];
  /** All served versions, the preferred one (`version`) first. */
  versions: string[];
}

/** An `APIGroupDiscoveryList` of `apidiscovery.k8s.io/v2`. Versions are in order of preference. */
export interface DiscoveryDocument {
  items?: { metadata?: { name?: string }; versions?: { version: string; resources?: DiscoveryEntry[] | null }[] }[];
}

interface DiscoveryEntry {
  resource: string;
  responseKind?: { kind?: string } | null;
  scope: string;
  verbs?: string[] | null;
  shortNames?: string[];
  categories?: string[];
}

/** Each resource once, in its preferred version. */
export function parseDiscovery(documents: readonly DiscoveryDocument[]): DiscoveredResource[] {
  const found = new Map<string, DiscoveredResource>();
  for (const { metadata, versions = [] } of documents.flatMap(({ items }) => items ?? [])) {
    for (const { version, resources } of versions) {
      for (const entry of resources ?? []) {
        const resource = toResource(metadata?.name ?? "", version, entry);
        const preferred = found.get(qualifiedName(resource));
        if (preferred) preferred.versions.push(version);
        // An entry without a kind only holds subresources.
        else if (resource.kind) found.set(qualifiedName(resource), resource);
      }
    }
  }
  return [...found.values()];
}

/** The resource of a manifest or an owner reference, in the given version. `undefined` if that is not served. */
export function findResource(
  resources: readonly DiscoveredResource[] | undefined,
  apiVersion: string | undefined,
  kind: string | undefined,
): DiscoveredResource | undefined {
  for (const resource of resources ?? []) {
    if (resource.kind !== kind) continue;
    const version = resource.versions.find((version) => apiVersionOf({ ...resource, version }) === apiVersion);
    if (version) return version === resource.version ? resource : { ...resource, version };
  }
  return undefined;
}

/** The resource in a link: `deployments.apps`, or as in kubectl `deployments`, `deployment` or `deploy`. */
export function resourceNamed(
  resources: readonly DiscoveredResource[] | undefined,
  name: string,
): DiscoveredResource | undefined {
  const isAlias = ({ plural, kind, shortNames }: DiscoveredResource): boolean =>
    [plural, kind.toLowerCase(), ...shortNames].includes(name.toLowerCase());
  return resources?.find((resource) => qualifiedName(resource) === name) ?? resources?.find(isAlias);
}

function toResource(group: string, version: string, entry: DiscoveryEntry): DiscoveredResource {
  return {
    group,
    version,
    versions: [version],
    plural: entry.resource,
    kind: entry.responseKind?.kind ?? "",
    namespaced: entry.scope === "Namespaced",
    verbs: entry.verbs ?? [],
    shortNames: entry.shortNames ?? [],
    categories: entry.categories ?? [],
  };
}
