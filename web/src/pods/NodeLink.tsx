// A node's name, as a link if the user may read the node.
import type { VNode } from "preact";
import { useCan } from "../api/access";
import { NODES } from "../api/builtin";
import { links } from "../links";

export function NodeLink({ name }: { name: string }): VNode {
  return useCan("get", NODES, { name }) ? (
    <a href={links.object(NODES, undefined, name)}>{name}</a>
  ) : (
    <span>{name}</span>
  );
}
