// The addresses of pages. Each page keeps its tab, filter and sort order in the query, so that every view has a link.
import { signal } from "@preact/signals";
import { type KubeObject, qualifiedName, type Query, type Resource, withQuery } from "./api/objects";

/** Stands for "no namespace" in a path. It is not a valid namespace name. */
export const NO_NAMESPACE = "-";

/** The frame copies the selected namespace here. A link retains it, unless its query has a `namespace`. */
export const linkNamespace = signal("");

type Named = Pick<Resource, "group" | "plural">;

function page(segments: string[], query: Query = {}): string {
  return withQuery(`/ui/${segments.map(encodeURIComponent).join("/")}`, { namespace: linkNamespace.value, ...query });
}

export const links = {
  overview: (): string => page([]),
  applications: (query?: Query): string => page(["applications"], query),
  cluster: (tab?: string, query?: Query): string => page(["cluster"], { tab, ...query }),
  deleted: (): string => page(["deleted"]),
  kinds: (): string => page(["resources"]),
  list: (resource: Named, query?: Query): string => page(["resources", qualifiedName(resource)], query),
  object: (resource: Named, namespace: string | undefined, name: string, query?: Query): string =>
    page(["resources", qualifiedName(resource), namespace || NO_NAMESPACE, name], query),
  of: (resource: Named, { metadata }: KubeObject, query?: Query): string =>
    links.object(resource, metadata?.namespace, metadata?.name ?? "", query),
  create: (query?: Query): string => page(["create"], query),
};
