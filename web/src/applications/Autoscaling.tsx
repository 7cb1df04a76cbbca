// The autoscaler of a workload, and the Usage tab with its decisions on the charts.
import type { HorizontalPodAutoscaler } from "kubernetes-types/autoscaling/v2";
import type { Event } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import { AUTOSCALERS, EVENTS } from "../api/builtin";
import { useList } from "../api/hooks";
import type { KubeObject } from "../api/objects";
import { UsageCharts } from "../charts/UsageCharts";
import { links } from "../links";
import type { ObjectProps } from "../resources/view";
import { Age, Badge, Card, type Column, type Fact, Facts, Notice, Table } from "../ui";
import { type Decision, decisionsOf, readingsOf } from "./autoscaler";
import { useAutoscaler, useRevisions } from "./data";
import { healthOf } from "./health";
import { conditionsOf, controllerOf, findCondition, nameOf } from "./workload";

const DECISION_COLUMNS: Column<Decision>[] = [
  { header: "When", cell: ({ time }) => <Age time={time} ago /> },
  { header: "Decision", cell: ({ label }) => label },
  { header: "By", wideOnly: true, cell: ({ by }) => by },
  { header: "Reason", wrap: true, cell: ({ reason }) => reason },
];

export function AutoscalerCard({ autoscaler }: { autoscaler: HorizontalPodAutoscaler }): VNode {
  const { spec, status } = autoscaler;
  const { health, reason } = healthOf(autoscaler);
  const obstacle = conditionsOf(autoscaler).find((condition) => condition.reason === reason);
  const facts: Fact[] = [
    ["Name", <a href={links.of(AUTOSCALERS, autoscaler)}>{nameOf(autoscaler)}</a>],
    ["Replicas", `${status?.desiredReplicas ?? 0}, between ${spec?.minReplicas ?? 1} and ${spec?.maxReplicas ?? 1}`],
    ...readingsOf(autoscaler).map(({ name, current, target }): Fact => [name, `${current} (target ${target})`]),
    ["Last scaled", status?.lastScaleTime && <Age time={status.lastScaleTime} ago />],
    ["Limited", findCondition(autoscaler, "ScalingLimited")?.message],
    ["Cause", obstacle?.message],
  ];
  return (
    <Card title="Autoscaler" actions={<Badge health={health}>{reason}</Badge>}>
      <Facts items={facts} />
    </Card>
  );
}

export function Usage({ object }: ObjectProps): VNode {
  const autoscaler = useAutoscaler(object);
  const ownEvents = useEventsOf(object);
  const autoscalerEvents = useEventsOf(autoscaler);
  const revisions = useRevisions(object).data;
  const decisions = useMemo(
    () => decisionsOf([...(ownEvents ?? []), ...(autoscalerEvents ?? [])]),
    [ownEvents, autoscalerEvents],
  );
  const markers = useMemo(() => {
    const rollouts = (revisions ?? []).map(({ number, source }) => ({
      time: Date.parse(source.metadata?.creationTimestamp ?? ""),
      // A rollback gives an old template a new number.
      label: `Template of revision ${number} first deployed`,
    }));
    return [...rollouts, ...decisions.map(({ time, label }) => ({ time, label }))];
  }, [decisions, revisions]);
  // The history counts the pods of a ReplicaSet for its Deployment, and those of a Job for its CronJob.
  const owner = controllerOf(object);
  const parent = owner?.kind === "Deployment" || owner?.kind === "CronJob" ? owner : undefined;
  const name = `${(parent?.kind ?? object.kind ?? "").toLowerCase()}.${parent?.name ?? nameOf(object)}`;
  return (
    <>
      {parent && (
        <Notice>
          The charts show all pods of {parent.kind} {parent.name}.
        </Notice>
      )}
      <UsageCharts of="workload" namespace={object.metadata?.namespace} name={name} markers={markers} />
      {autoscaler && <AutoscalerCard autoscaler={autoscaler} />}
      {decisions.length > 0 && (
        <Card title="Scaling decisions" subtitle="From events that have not expired" flush>
          <Table label="Scaling decisions" columns={DECISION_COLUMNS} rows={decisions} />
        </Card>
      )}
    </>
  );
}

function useEventsOf(object: KubeObject | undefined): readonly Event[] | undefined {
  const { namespace, uid = "" } = object?.metadata ?? {};
  return useList<Event>(object ? EVENTS : null, { namespace, fieldSelector: `involvedObject.uid=${uid}` }).data;
}
