// The buttons that change a workload: scale, restart, pause, suspend, and run a CronJob now.
import type { CronJob, Job } from "kubernetes-types/batch/v1";
import { AlarmClock, Pause, Play, RotateCw, Scaling } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { useCan } from "../api/access";
import { JOBS } from "../api/builtin";
import { apiPath, type KubeObject } from "../api/objects";
import { FIELD_MANAGER, request } from "../api/request";
import type { ObjectProps } from "../resources/view";
import { Button, ConfirmButton, ConfirmDialog, formatCount, Notice, TextField, toast, useAction } from "../ui";
import { jobFromCronJob, parseReplicas, restartPatch, scalePatch, suspendPatch, wakeReplicas } from "./changes";
import { hasRevisions, sendPatch, useAutoscaler } from "./data";
import { replicasOf } from "./rollout";
import { controllerOf, findCondition, isAsleep, isKind, isSuspended, nameOf } from "./workload";

const SUSPEND_EFFECTS: Record<string, string> = {
  Deployment: "Its pods keep running. Changes to the pod template are not rolled out until you resume it.",
  Job: "Its running pods are terminated. New pods start when you resume it.",
  CronJob: "It starts no more Jobs until you resume it. Running Jobs continue.",
};

export function WorkloadActions(props: ObjectProps): VNode {
  const { object } = props;
  const hasEnded = findCondition(object, "Complete") ?? findCondition(object, "Failed");
  return (
    <>
      {isAsleep(object) && <Wake {...props} />}
      {isKind(object, "Deployment", "StatefulSet", "ReplicaSet") && <Scale {...props} />}
      {hasRevisions(object) && <Restart {...props} />}
      {isKind(object, "CronJob") && <RunNow cronJob={object} />}
      {isKind(object, "Deployment", "Job", "CronJob") && !hasEnded && <Suspend {...props} />}
    </>
  );
}

export function useCanPatch({ resource, object }: ObjectProps, subresource?: string): boolean {
  return useCan("patch", resource, { namespace: object.metadata?.namespace, name: nameOf(object), subresource });
}

function Wake(props: ObjectProps): VNode {
  const { resource, object } = props;
  const { run, busy } = useAction();
  const patch = scalePatch(object, wakeReplicas(object) ?? 1);
  const messages = { success: `Waking ${nameOf(object)}`, failure: `Failed to wake ${nameOf(object)}` };
  const wake = (): unknown => run((options) => sendPatch(resource, object, patch, options), messages);
  return (
    <Button icon={AlarmClock} allowed={useCanPatch(props, "scale")} busy={busy} onClick={wake}>
      Wake
    </Button>
  );
}

function Scale(props: ObjectProps): VNode {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button icon={Scaling} allowed={useCanPatch(props, "scale")} onClick={() => setOpen(true)}>
        Scale
      </Button>
      {isOpen && <ScaleDialog {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function ScaleDialog({ resource, object, onClose }: ObjectProps & { onClose: () => void }): VNode {
  const current = replicasOf(object)?.desired ?? 0;
  const [text, setText] = useState(String(current));
  const replicas = parseReplicas(text);
  const autoscaler = useAutoscaler(object);
  const owner = controllerOf(object);
  const body = (
    <>
      <TextField
        label="Replicas"
        type="number"
        min={0}
        value={text}
        onChange={setText}
        hint={`Now ${formatCount(current, "replica")}.`}
        error={replicas === undefined ? "Enter a whole number, 0 or more." : undefined}
      />
      {replicas === 0 && current > 0 && <Notice health="degraded">{zeroWarning(object)}</Notice>}
      {autoscaler?.spec && (
        <Notice>
          The autoscaler {nameOf(autoscaler)} keeps the replicas between {autoscaler.spec.minReplicas ?? 1} and{" "}
          {autoscaler.spec.maxReplicas}, and can undo this change. It pauses at zero replicas.
        </Notice>
      )}
      {owner && (
        <Notice>
          {owner.kind} {owner.name} controls this {object.kind}, and can undo this change.
        </Notice>
      )}
    </>
  );
  return (
    <ConfirmDialog
      title={`Scale ${resource.kind} ${nameOf(object)}`}
      body={body}
      confirmLabel="Scale"
      confirmDisabled={replicas === undefined || replicas === current}
      success={`Scaled ${nameOf(object)} to ${formatCount(replicas ?? 0, "replica")}`}
      onConfirm={(options) => sendPatch(resource, object, scalePatch(object, replicas ?? current), options)}
      onClose={onClose}
    />
  );
}

function zeroWarning(object: KubeObject): string {
  const retention = isKind(object, "StatefulSet") ? object.spec?.persistentVolumeClaimRetentionPolicy : undefined;
  return retention?.whenScaled === "Delete"
    ? "All pods stop, and their PersistentVolumeClaims are deleted."
    : "All pods stop, and no connection wakes them.";
}

function Restart(props: ObjectProps): VNode {
  const { resource, object } = props;
  const isPaused = isSuspended(object);
  return (
    <ConfirmButton
      icon={RotateCw}
      allowed={useCanPatch(props)}
      title={`Restart ${resource.kind} ${nameOf(object)}?`}
      body={<p>{restartEffect(object)}</p>}
      confirmLabel="Restart"
      confirmDisabled={isPaused}
      success={`Restarting ${nameOf(object)}`}
      onConfirm={(options) => sendPatch(resource, object, restartPatch(object, new Date()), options)}
    >
      Restart
    </ConfirmButton>
  );
}

function restartEffect(object: KubeObject): string {
  if (isSuspended(object)) return "A paused Deployment cannot be restarted. Resume it first.";
  if (isKind(object, "Deployment") && object.spec?.strategy?.type === "Recreate") {
    return "The strategy is Recreate: all pods stop before the new pods start.";
  }
  if (isKind(object, "StatefulSet", "DaemonSet") && object.spec?.updateStrategy?.type === "OnDelete") {
    return "The strategy is OnDelete: this creates a revision, but a pod is replaced only when you delete it.";
  }
  return "A rolling update replaces its pods.";
}

function Suspend(props: ObjectProps): VNode {
  const { resource, object } = props;
  const isAllowed = useCanPatch(props);
  const { run, busy } = useAction();
  const name = nameOf(object);
  const verb = isKind(object, "Deployment") ? "Pause" : "Suspend";
  if (isSuspended(object)) {
    const messages = { success: `Resumed ${name}`, failure: `Failed to resume ${name}` };
    const resume = (): unknown =>
      run((options) => sendPatch(resource, object, suspendPatch(object, false), options), messages);
    return (
      <Button icon={Play} allowed={isAllowed} busy={busy} onClick={resume}>
        Resume
      </Button>
    );
  }
  return (
    <ConfirmButton
      icon={Pause}
      allowed={isAllowed}
      title={`${verb} ${resource.kind} ${name}?`}
      body={<p>{SUSPEND_EFFECTS[resource.kind]}</p>}
      confirmLabel={verb}
      success={`${verb === "Pause" ? "Paused" : "Suspended"} ${name}`}
      onConfirm={(options) => sendPatch(resource, object, suspendPatch(object, true), options)}
    >
      {verb}
    </ConfirmButton>
  );
}

function RunNow({ cronJob }: { cronJob: CronJob }): VNode {
  const namespace = cronJob.metadata?.namespace;
  const path = apiPath(JOBS, { namespace }, { fieldManager: FIELD_MANAGER });
  return (
    <ConfirmButton
      icon={Play}
      allowed={useCan("create", JOBS, { namespace })}
      title={`Run CronJob ${nameOf(cronJob)} now?`}
      body={<p>This creates a Job from the template, regardless of the schedule and the concurrency policy.</p>}
      confirmLabel="Run"
      onConfirm={async (options) => {
        const job = await request<Job>(path, { ...options, method: "POST", body: jobFromCronJob(cronJob) });
        toast(`Created Job ${nameOf(job)}`);
      }}
    >
      Run now
    </ConfirmButton>
  );
}
