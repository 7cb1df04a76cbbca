// A shell in a container. The command never comes from the address, so a link cannot run one.
import type { Pod } from "kubernetes-types/core/v1";
import { Lock, RotateCw, SquareTerminal } from "lucide-preact";
import type { VNode } from "preact";
import { lazy } from "preact-iso";
import { useState } from "preact/hooks";
import { usePermission } from "../../api/access";
import { PODS } from "../../api/builtin";
import type { ObjectProps } from "../../resources/view";
import { Badge, Button, Card, Empty, Loading, Select, TextField, useQueryParameter } from "../../ui";
import { containersOf, defaultContainer } from "../status";
import type { ExecTarget } from "./exec";
import "../pods.css";

const Screen = lazy(async () => (await import("./Screen")).Screen);

export function TerminalTab({ object: pod }: ObjectProps<Pod>): VNode {
  const { namespace = "", name = "", uid } = pod.metadata ?? {};
  const isAllowed = usePermission("create", PODS, { namespace, name, subresource: "exec" });
  const running = containersOf(pod).flatMap(({ name, status }) => (status?.state?.running ? name : []));
  // An open terminal stays on the page when its container stops.
  const [openedUid, setOpenedUid] = useState<string>();
  if (running.length > 0 && openedUid !== uid) setOpenedUid(uid);
  if (isAllowed === undefined) return <Loading />;
  if (isAllowed && openedUid === uid) return <Session key={uid} pod={pod} running={running} />;
  return (
    <Card>
      {isAllowed ? (
        <Empty icon={SquareTerminal} title="No container is running">
          A terminal needs a running container. The Overview and Logs tabs show why it is not running.
        </Empty>
      ) : (
        <Empty icon={Lock} title="You do not have permission to open a terminal">
          A terminal requires the verb create on pods/exec in the namespace {namespace}.
        </Empty>
      )}
    </Card>
  );
}

function Session({ pod, running }: { pod: Pod; running: string[] }): VNode {
  const { namespace = "", name = "" } = pod.metadata ?? {};
  const [linked, setLinked] = useQueryParameter("container");
  const [command, setCommand] = useState("");
  const [target, setTarget] = useState<ExecTarget>(() => {
    const container = [linked, defaultContainer(pod), ...running].find((name) => running.includes(name)) ?? "";
    return { namespace, pod: name, container, command };
  });
  const [status, setStatus] = useState<"connecting" | "open" | { ended: string }>("connecting");
  const start = (container: string): void => {
    setStatus("connecting");
    setTarget({ ...target, container, command });
  };
  const onSubmit = (event: Event): void => {
    event.preventDefault();
    start(target.container);
  };
  const onContainer = (container: string): void => {
    setLinked(container);
    start(container);
  };
  const containers = [...new Set([...running, target.container])];
  return (
    <Card flush class="terminal-panel">
      <form class="pod-bar row" onSubmit={onSubmit}>
        {containers.length > 1 && (
          <Select hideLabel label="Container" options={containers} value={target.container} onChange={onContainer} />
        )}
        <TextField
          hideLabel
          label="Command"
          placeholder="Command (default: bash or sh)"
          value={command}
          onChange={setCommand}
        />
        <Button type="submit" icon={RotateCw} variant={typeof status === "object" ? "primary" : "default"}>
          New session
        </Button>
      </form>
      <div class="terminal-frame">
        <Screen target={target} onOpen={() => setStatus("open")} onEnd={(ended) => setStatus({ ended })} />
      </div>
      <div class="pod-bar row small">
        <span class="grow wrap" role="status">
          {typeof status === "object" ? (
            status.ended
          ) : (
            <Badge plain health={status === "open" ? "healthy" : "progressing"}>
              {status === "open" ? "Connected" : "Connecting"} to {target.container}
            </Badge>
          )}
        </span>
        <span class="muted wide-only">
          <kbd>Shift</kbd> <kbd>Tab</kbd> moves the focus out. Leaving this tab ends the session.
        </span>
      </div>
    </Card>
  );
}
