// The page that creates and updates objects from YAML. The editor loads on demand.
import type { VNode } from "preact";
import { Async, Page } from "../ui";
import "./editor.css";
import { useImport } from "./useImport";

const load = () => import("./ManifestEditor");

export function CreatePage(): VNode {
  return (
    <Page title="Create" subtitle="Create or update objects from YAML. You review every change before it is applied.">
      <Async value={useImport(load)}>{({ ManifestEditor }) => <ManifestEditor />}</Async>
    </Page>
  );
}
