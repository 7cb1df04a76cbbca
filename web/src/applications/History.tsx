// The revisions of a workload, the difference between two of them, and the rollback.
import { Undo2 } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { apiPath, type KubeObject } from "../api/objects";
import { request } from "../api/request";
import { YamlDiff } from "../editor/YamlDiff";
import type { ObjectProps } from "../resources/view";
import {
  Age,
  Async,
  Badge,
  Button,
  Card,
  type Column,
  ConfirmDialog,
  Empty,
  MISSING,
  Notice,
  Select,
  Table,
  type Task,
  useQueryParameter,
} from "../ui";
import { useCanPatch } from "./Actions";
import { annotationsAfterRollback, rollbackPatch } from "./changes";
import { sendPatch, usePods, useRevisions } from "./data";
import { isEqual, isPodOf, type Revision, revisionsOf, summarizeChange } from "./revisions";
import { imagesOf, isSuspended, nameOf, templateOf } from "./workload";

export function History(props: ObjectProps): VNode {
  const empty = (
    <Card>
      <Empty title="No rollout history">The controller records a revision for each pod template.</Empty>
    </Card>
  );
  return (
    <Async value={useRevisions(props.object)} empty={empty}>
      {(revisions) => <Revisions {...props} revisions={revisions} />}
    </Async>
  );
}

function Revisions({ revisions, ...props }: ObjectProps & { revisions: Revision[] }): VNode {
  const pods = usePods(props.object).data;
  const [selectedText, select] = useQueryParameter("revision");
  const selected = revisions.find(({ number }) => String(number) === selectedText) ?? revisions[0];
  const before = (revision: Revision): Revision | undefined => revisions[revisions.indexOf(revision) + 1];
  const columns: Column<Revision>[] = [
    {
      header: "Revision",
      cell: (revision) => (
        <div class="row app-nowrap">
          <Button
            small
            pressed={revision === selected}
            title="Show its changes"
            onClick={() => select(String(revision.number))}
          >
            Revision {revision.number}
          </Button>
          {revision.isCurrent && <Badge health="healthy">Current</Badge>}
        </div>
      ),
    },
    {
      header: "Changed",
      wrap: true,
      cell: (revision) => summarizeChange(before(revision)?.template, revision.template) || MISSING,
    },
    { header: "Change cause", wrap: true, wideOnly: true, cell: ({ changeCause }) => changeCause ?? MISSING },
    {
      header: "Images",
      wrap: true,
      wideOnly: true,
      cell: ({ template }) => <span class="mono">{imagesOf(template).join(", ")}</span>,
    },
    {
      header: "Pods",
      align: "right",
      wideOnly: true,
      cell: (revision) => pods?.filter((pod) => isPodOf(pod, revision)).length ?? MISSING,
    },
    { header: "Created", wideOnly: true, cell: ({ source }) => <Age time={source.metadata?.creationTimestamp} ago /> },
    {
      header: "",
      align: "right",
      cell: (revision) => !revision.isCurrent && <Rollback {...props} revision={revision} small />,
    },
  ];
  const hasCauses = revisions.some(({ changeCause }) => changeCause);
  const shown = columns.filter(({ header }) => hasCauses || header !== "Change cause");
  return (
    <>
      <Card title="Revisions" flush>
        <Table label="Revisions" columns={shown} rows={revisions} rowKey={({ source }) => source.metadata?.uid} />
      </Card>
      {selected && <Comparison key={selected.number} revisions={revisions} revision={selected} />}
    </>
  );
}

function Comparison({ revisions, revision }: { revisions: Revision[]; revision: Revision }): VNode {
  const [baseText, setBase] = useState<string>();
  const base = revisions.find(({ number }) =>
    baseText === undefined ? number < revision.number : String(number) === baseText,
  );
  const options = [
    ...revisions
      .filter((other) => other !== revision)
      .map(({ number }) => ({ value: String(number), label: `Compared with revision ${number}` })),
    { value: "", label: "The whole template" },
  ];
  const choice = (
    <Select label="Compare with" hideLabel options={options} value={String(base?.number ?? "")} onChange={setBase} />
  );
  return (
    <Card title={`Pod template of revision ${revision.number}`} actions={choice}>
      <YamlDiff before={base?.template} after={revision.template} />
    </Card>
  );
}

interface RollbackProps extends ObjectProps {
  /** Without a revision there is no button, but an open dialog stays. */
  revision: Revision | undefined;
  small?: boolean;
}

/** The button, and the dialog that shows what the rollback changes. */
export function Rollback({ revision, small, ...props }: RollbackProps): VNode {
  // The dialog retains the revision that the user chose, even if a rollout changes the history meanwhile.
  const [target, setTarget] = useState<Revision>();
  const isAllowed = useCanPatch(props);
  const label = `Roll back to revision ${revision?.number ?? ""}`;
  return (
    <>
      {revision && (
        <Button small={small} icon={Undo2} label={label} allowed={isAllowed} onClick={() => setTarget(revision)}>
          {small ? "Roll back" : label}
        </Button>
      )}
      {target && <RollbackDialog {...props} revision={target} onClose={() => setTarget(undefined)} />}
    </>
  );
}

function RollbackDialog(props: ObjectProps & { revision: Revision; onClose: () => void }): VNode {
  const { resource, object, revision, onClose } = props;
  const annotations = object.metadata?.annotations ?? {};
  const restored = annotationsAfterRollback(object, revision);
  const partOf = (template: unknown, values: object): object => ({
    ...(isEqual(annotations, restored) ? {} : { metadata: { annotations: withoutLastApplied(values) } }),
    spec: { template },
  });
  const rollBack: Task = async (options) => {
    // Like kubectl, decide on the stored object: the patch replaces all annotations, and the page can lag.
    const stored = await request<KubeObject>(apiPath(resource, { ...object.metadata }));
    const [current] = revisionsOf(stored, [revision.source]);
    if (!current) throw new Error(`Revision ${revision.number} does not belong to the current ${resource.kind}.`);
    await sendPatch(resource, stored, rollbackPatch(stored, current), options);
  };
  const body = (
    <>
      {isSuspended(object) && (
        <Notice health="degraded">A paused Deployment cannot be rolled back. Resume it first.</Notice>
      )}
      <p>This starts a rollout with the changes below. It does not restore ConfigMaps, Secrets or data.</p>
      <YamlDiff before={partOf(templateOf(object), annotations)} after={partOf(revision.template, restored)} />
    </>
  );
  return (
    <ConfirmDialog
      wide
      title={`Roll back ${nameOf(object)} to revision ${revision.number}?`}
      body={body}
      confirmLabel="Roll back"
      confirmDisabled={isSuspended(object)}
      success={`Rolled back ${nameOf(object)} to revision ${revision.number}`}
      onConfirm={rollBack}
      onClose={onClose}
    />
  );
}

/** A rollback does not change this annotation, and it would fill the diff's context. */
function withoutLastApplied(annotations: object): object {
  return { ...annotations, "kubectl.kubernetes.io/last-applied-configuration": undefined };
}
