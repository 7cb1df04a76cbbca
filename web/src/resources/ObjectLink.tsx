// A link to an object that another object refers to.
import type { ComponentChildren, VNode } from "preact";
import { useResources } from "../api/discovery";
import { links } from "../links";
import { type Reference, resolveKind } from "./fields";

export interface ObjectLinkProps {
  reference: Reference;
  /** The namespace of the referring object. */
  namespace: string | undefined;
  /** Default: the name. */
  children?: ComponentChildren;
}

/** Plain text if the cluster does not serve the kind, as for a User in a RoleBinding. */
export function ObjectLink({ reference, namespace, children = reference.name }: ObjectLinkProps): VNode {
  const resource = resolveKind(useResources().data, reference);
  const scope = resource?.namespaced ? reference.namespace || namespace : undefined;
  if (!resource || (resource.namespaced && !scope) || /^\.*$/.test(reference.name)) return <>{children}</>;
  return <a href={links.object(resource, scope, reference.name)}>{children}</a>;
}
