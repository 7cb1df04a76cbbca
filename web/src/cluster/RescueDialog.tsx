// An administrator's rescue of the volumes of a dead node: the plan, the confirmation and the result.
import { RotateCw } from "lucide-preact";
import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Poller } from "../api/poller";
import { request, toError } from "../api/request";
import { refreshShared, useShared } from "../api/shared";
import { Age, Async, Badge, Button, Checkbox, type Column, Dialog, formatBytes, formatCount } from "../ui";
import { InlineCode, Meter, Notice, Table, toSentence } from "../ui";
import { obstacleOf, RESCUE_PATH, type RescuedVolume, type RescueReport, type RescueRequest } from "./rescue";
import { runRescue } from "./rescue";

const PAUSE_MS = 1000;

interface Progress {
  volumes: readonly RescuedVolume[];
  isFinal: boolean;
}

export function RescueDialog({ node, onClose }: { node: string; onClose: () => void }): VNode {
  const { plan, check, progress, error, start } = useRescue(node);
  const [isOff, setOff] = useState(false);
  const planned = plan.data?.volumes ?? [];
  const canStart = isOff && !plan.error && planned.some((volume) => !obstacleOf(volume));
  const footer = progress ? (
    <Button variant={progress.isFinal ? "primary" : "default"} onClick={onClose}>
      {progress.isFinal ? "Done" : "Close"}
    </Button>
  ) : (
    <>
      <Button variant="ghost" icon={RotateCw} onClick={check}>
        Check again
      </Button>
      <Button onClick={onClose}>Cancel</Button>
      <Button variant="danger" disabled={!canStart} onClick={() => start(planned)}>
        Rescue
      </Button>
    </>
  );
  return (
    <Dialog wide title={`Rescue the volumes of node ${node}`} onClose={onClose} footer={footer}>
      {error && (
        <Notice health="failed" title="Failed to rescue the volumes">
          <InlineCode text={toSentence(error.message)} />
        </Notice>
      )}
      {progress ? (
        <Outcome node={node} progress={progress} />
      ) : (
        <Async value={plan}>
          {({ volumes }) => (
            <>
              <p>
                This restores each volume from its copy, and starts its pods on the new node. Writes after the time of
                the copy stay only on the disk of node {node}.
              </p>
              <Volumes volumes={volumes} pending="Can be restored" />
              <Checkbox label={`The machine of node ${node} is switched off.`} checked={isOff} onChange={setOff} />
            </>
          )}
        </Async>
      )}
    </Dialog>
  );
}

function useRescue(node: string) {
  const send = (step: RescueRequest["step"]): Promise<RescueReport> =>
    request(RESCUE_PATH, { method: "POST", body: { scope: { node }, step } satisfies RescueRequest });
  const key = `rescue ${node}`;
  const plan = useShared(key, () => new Poller(() => send("plan")), 0) ?? { loading: true };
  const [progress, setProgress] = useState<Progress>();
  const [error, setError] = useState<Error>();
  const stop = useRef(new AbortController()).current;
  useEffect(() => () => stop.abort(), [stop]);
  const start = async (planned: readonly RescuedVolume[]): Promise<void> => {
    const onProgress = (volumes: readonly RescuedVolume[]): void => setProgress({ volumes, isFinal: false });
    const pause = (): Promise<void> => new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    // `crypto.randomUUID` needs HTTPS.
    const id = `dashboard-${crypto.getRandomValues(new Uint32Array(2)).join("-")}`;
    setError(undefined);
    onProgress(planned);
    try {
      const volumes = await runRescue(id, planned, { send, pause, signal: stop.signal, onProgress });
      setProgress({ volumes, isFinal: true });
    } catch (thrown) {
      setError(toError(thrown));
      setProgress(undefined);
      refreshShared(key);
    }
  };
  return { plan, check: () => refreshShared(key), progress, error, start };
}

function Outcome({ node, progress: { volumes, isFinal } }: { node: string; progress: Progress }): VNode {
  const restored = volumes.filter(({ isRestored }) => isRestored).length;
  const text = `${restored} of ${formatCount(volumes.length, "volume")} restored`;
  return (
    <>
      <div role="status">
        {!isFinal ? (
          <Meter
            label="The rescue continues if you close this dialog"
            value={restored}
            max={volumes.length}
            health="progressing"
            text={text}
          />
        ) : restored < volumes.length ? (
          <Notice health="failed" title={text} />
        ) : (
          <Notice health="healthy" title={text}>
            If the machine does not come back, remove its node with <code>shoal leave {node} --force</code>. That gives
            up any newer data on its disk.
          </Notice>
        )}
      </div>
      <Volumes volumes={volumes} pending={isFinal ? "Not restored" : "Restoring"} />
    </>
  );
}

/** `pending` is the state of a volume that has no obstacle and is not restored. */
function Volumes({ volumes, pending }: { volumes: readonly RescuedVolume[]; pending: string }): VNode {
  const ofCopy = ({ copy }: RescuedVolume): VNode | string =>
    copy ? (
      <>
        <Age ago time={copy.time / 1000} />
        <div class="muted small">
          {formatBytes(copy.diskBytes)} on {copy.holder}
        </div>
      </>
    ) : (
      "None"
    );
  const ofState = (volume: RescuedVolume): VNode => {
    const obstacle = obstacleOf(volume);
    const note = obstacle ?? volume.warning;
    const health = obstacle ? "failed" : note ? "degraded" : volume.isRestored ? "healthy" : "progressing";
    return (
      <>
        <Badge plain health={health}>
          {obstacle ? "Cannot be restored" : volume.isRestored ? "Restored" : pending}
        </Badge>
        {note && (
          <div class="muted small">
            <InlineCode text={toSentence(note)} />
          </div>
        )}
      </>
    );
  };
  const columns: Column<RescuedVolume>[] = [
    { header: "Volume", wrap: true, cell: ({ claim, volume }) => claim || volume },
    { header: "Copy", cell: ofCopy },
    { header: "New node", cell: (volume) => !obstacleOf(volume) && volume.target },
    { header: "State", wrap: true, width: "40%", cell: ofState },
  ];
  const empty = <p>The node has no local volumes.</p>;
  return <Table label="Volumes" columns={columns} rows={volumes} rowKey={({ volume }) => volume} empty={empty} />;
}
