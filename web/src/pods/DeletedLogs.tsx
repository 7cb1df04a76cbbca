// The logs that a node retains of a deleted pod.
import { History } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { useCan } from "../api/access";
import { PODS } from "../api/builtin";
import { Age, Button, Notice } from "../ui";
import { useDeletedPods } from "./logs/hooks";
import { LogViewer } from "./logs/LogViewer";
import { type DeletedPod, deletedSources } from "./logs/sources";

export function DeletedLogs({ pod }: { pod: DeletedPod }): VNode {
  const [isPrevious, setPrevious] = useState(false);
  const sources = useMemo(() => deletedSources(pod, isPrevious), [pod, isPrevious]);
  return (
    <LogViewer sources={sources} selection={`${pod.uid} ${isPrevious}`} emptyReason="No container of this pod started.">
      <Button
        icon={History}
        title="Show the log from before the last restart"
        pressed={isPrevious}
        onClick={() => setPrevious(!isPrevious)}
      >
        Previous
      </Button>
    </LogViewer>
  );
}

export interface MissingPodProps {
  namespace: string;
  name: string;
  /** Shown if no log of such a pod is retained. */
  children?: ComponentChildren;
}

/** The page of a pod that no longer exists. */
export function MissingPod({ namespace, name, children }: MissingPodProps): VNode {
  const mayRead = useCan("get", PODS, { namespace, name, subresource: "log" });
  const [pod] = useDeletedPods(mayRead ? [namespace] : [], name, {}).pods;
  if (!pod) return <>{children}</>;
  return (
    <div class="stack">
      <Notice title="This pod was deleted">
        It was deleted <Age ago time={pod.deletionTimestamp} />. Node {pod.node} retains its log for a limited time.
      </Notice>
      <DeletedLogs pod={pod} />
    </div>
  );
}
