// The logs of one pod or of all pods of a workload, merged by time.
import type { Pod } from "kubernetes-types/core/v1";
import { History } from "lucide-preact";
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import { Button, Select, useQueryParameter } from "../ui";
import { LogViewer } from "./logs/LogViewer";
import { podSources } from "./logs/sources";
import { containersOf } from "./status";

export function Logs({ pods }: { pods: readonly Pod[] }): VNode {
  const [podName, setPodName] = useQueryParameter("pod");
  const [container, setContainer] = useQueryParameter("container");
  const [previous, setPrevious] = useQueryParameter("previous");
  const isPrevious = previous === "true";
  const sources = useMemo(
    () =>
      pods
        .flatMap((pod) => podSources(pod, isPrevious))
        .filter((source) => (!podName || source.pod === podName) && (!container || source.container === container))
        .sort(
          (left, right) => Number(right.isRunning) - Number(left.isRunning) || left.label.localeCompare(right.label),
        ),
    [pods, podName, container, isPrevious],
  );
  const podNames = choices(pods.map(({ metadata }) => metadata?.name ?? "").sort(), podName);
  const containers = choices(
    pods.flatMap(containersOf).map(({ name }) => name),
    container,
  );
  const notStarted = pods.length === 0 ? "There are no pods." : "No container has started yet.";
  return (
    <LogViewer
      sources={sources}
      // The previous instance is another one after each restart, and its log replaces the loaded lines.
      selection={JSON.stringify([podName, container, isPrevious && sources.map(({ instance }) => instance)])}
      emptyReason={isPrevious ? "No container has restarted, so there is no previous log." : notStarted}
    >
      {podNames.length > 1 && (
        <Select
          hideLabel
          label="Pod"
          value={podName}
          onChange={setPodName}
          options={[{ value: "", label: "All pods" }, ...podNames]}
        />
      )}
      {containers.length > 1 && (
        <Select
          hideLabel
          label="Container"
          value={container}
          onChange={setContainer}
          options={[{ value: "", label: "All containers" }, ...containers]}
        />
      )}
      <Button
        icon={History}
        title="Show the log from before the last restart"
        pressed={isPrevious}
        onClick={() => setPrevious(isPrevious ? "" : "true")}
      >
        Previous
      </Button>
    </LogViewer>
  );
}

/** The selected name stays a choice after its pod is gone. */
function choices(names: string[], selected: string): string[] {
  return [...new Set([...names, selected])].filter(Boolean);
}
