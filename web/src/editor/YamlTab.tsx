// The YAML tab of an object's page. The editor loads on demand.
import type { VNode } from "preact";
import { links } from "../links";
import type { ObjectProps } from "../resources/view";
import { Async } from "../ui";
import "./editor.css";
import { useImport } from "./useImport";

const load = () => import("./ObjectEditor");

export function YamlTab({ resource, object }: ObjectProps): VNode {
  const href = links.of(resource, object, { tab: "yaml", namespace: object.metadata?.namespace ?? "" });
  return (
    <Async value={useImport(load)}>
      {({ ObjectEditor }) => <ObjectEditor key={href} href={href} resource={resource} object={object} />}
    </Async>
  );
}
