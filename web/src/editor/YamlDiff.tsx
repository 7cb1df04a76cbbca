// The difference between two values, as YAML. The diff code loads on demand.
import type { VNode } from "preact";
import { Async } from "../ui";
import type { DiffProps } from "./Diff";
import "./editor.css";
import { useImport } from "./useImport";

const load = () => import("./Diff");

export function YamlDiff(props: DiffProps): VNode {
  return <Async value={useImport(load)}>{({ Diff }) => <Diff {...props} />}</Async>;
}
