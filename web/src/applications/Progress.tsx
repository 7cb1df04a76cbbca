// The live progress of a rollout or a Job: one square for each pod, grouped by revision.
import type { Job } from "kubernetes-types/batch/v1";
import type { Pod } from "kubernetes-types/core/v1";
import type { VNode } from "preact";
import { isFinished } from "../pods/status";
import type { ObjectProps } from "../resources/view";
import { Age, Card, Facts, formatDuration, type Health, HealthIcon, Meter, Tag, useNow } from "../ui";
import { useRevisions } from "./data";
import { healthOf, needsAttention, podHealth, workloadHealth } from "./health";
import { Rollback } from "./History";
import { isPodOf, previousRevision, type Revision } from "./revisions";
import { type Replicas, type Rollout, rolloutOf } from "./rollout";
import { imagesOf, isSuspended, nameOf } from "./workload";

const MAX_SQUARES = 120;
const ROLLOUT_HEALTH: Record<Rollout["state"], Health> = {
  complete: "healthy",
  waiting: "progressing",
  failed: "failed",
  manual: "suspended",
};

export function RolloutCard({ replicas, pods, ...props }: ObjectProps & { replicas: Replicas; pods?: Pod[] }): VNode {
  const { object } = props;
  const revisions = useRevisions(object).data ?? [];
  const rollout = rolloutOf(object);
  const isHeld = isSuspended(object) && rollout?.state === "waiting";
  const live = (pods ?? []).filter((pod) => !isFinished(pod));
  const groups = revisions
    .map((revision) => ({ revision, pods: live.filter((pod) => isPodOf(pod, revision)) }))
    .filter((group) => group.revision.isCurrent || group.pods.length > 0);
  const previous = previousRevision(revisions);
  const isTroubled = rollout?.state !== "complete" && needsAttention(workloadHealth(object, pods).health);
  const undo = <Rollback {...props} revision={isTroubled && !previous?.isCurrent ? previous : undefined} />;
  const facts = [
    ["Desired", replicas.desired],
    ["Updated", rollout && replicas.updated],
    ["Ready", replicas.ready],
    ["Available", replicas.available],
  ] as const;
  return (
    <Card title={rollout ? "Rollout" : "Replicas"} actions={undo}>
      <div class="stack">
        <div class="app-rollout-summary">
          {rollout && (
            <p class="app-line" role="status">
              <HealthIcon health={isHeld ? "suspended" : ROLLOUT_HEALTH[rollout.state]} />
              <strong>{isHeld ? `Paused. ${rollout.message}` : rollout.message}</strong>
            </p>
          )}
          <Facts inline items={facts} />
        </div>
        {groups.map((group) => (
          <RevisionRow key={group.revision.source.metadata?.uid} {...group} desired={replicas.desired} />
        ))}
      </div>
    </Card>
  );
}

function RevisionRow({ revision, pods, desired }: { revision: Revision; pods: Pod[]; desired: number }): VNode {
  const now = useNow(5);
  const squares = pods.map((pod) => ({ name: nameOf(pod), ...podHealth(pod, now) }));
  const ready = squares.filter(({ health }) => health === "healthy").length;
  const missing = revision.isCurrent ? Math.max(Math.min(desired, MAX_SQUARES) - pods.length, 0) : 0;
  // If not all squares fit, the pods that are not ready must remain.
  squares.sort((left, right) => Number(left.health === "healthy") - Number(right.health === "healthy"));
  return (
    <div class="app-revision-row">
      <div class="row">
        <strong>Revision {revision.number}</strong>
        <Tag>{revision.isCurrent ? "current" : "old"}</Tag>
      </div>
      <span class="numeric nowrap">
        {ready} of {revision.isCurrent ? desired : pods.length} ready
      </span>
      <div class="app-squares" aria-hidden="true">
        {squares
          .slice(0, MAX_SQUARES)
          .reverse()
          .map(({ name, health, reason }) => (
            <i key={name} data-health={health} title={`${name}: ${reason}`} />
          ))}
        {Array.from({ length: missing }, (_, index) => (
          <i key={index} title="Not created yet" />
        ))}
      </div>
      <span class="mono muted truncate">{imagesOf(revision.template).join(", ")}</span>
    </div>
  );
}

export function JobCard({ job }: { job: Job }): VNode {
  const { active = 0, succeeded = 0, failed = 0, startTime } = job.status ?? {};
  // Without `completions`, the first pod that succeeds completes the Job.
  const completions = job.spec?.completions ?? 1;
  const facts = [
    ["Active", active],
    ["Succeeded", succeeded],
    ["Failed", failed],
    ["Started", startTime && <Age time={startTime} ago />],
    ["Duration", startTime && <JobDuration job={job} />],
  ] as const;
  const text = `${succeeded} of ${completions}`;
  return (
    <Card title="Progress">
      <div class="stack">
        <Meter label="Completions" value={succeeded} max={completions} text={text} health={healthOf(job).health} />
        <Facts inline items={facts} />
      </div>
    </Card>
  );
}

export function JobDuration({ job: { status } }: { job: Job }): VNode {
  const now = useNow();
  const failure = status?.conditions?.find(({ type, status }) => type === "Failed" && status === "True");
  const end = status?.completionTime ?? failure?.lastTransitionTime;
  const elapsed = (end ? Date.parse(end) : now) - Date.parse(status?.startTime ?? "");
  // The timestamps have whole seconds.
  return <span class="numeric">{elapsed < 1000 ? "<1s" : formatDuration(Math.floor(elapsed / 1000) * 1000)}</span>;
}
