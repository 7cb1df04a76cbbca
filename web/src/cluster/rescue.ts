// The rescue of a dead node's volumes, with the steps of `shoal volume rescue`: src/cli/volume/rescue.rs.
import { ApiError } from "../api/request";

export const RESCUE_PATH = "/shoal/v1/volumes/rescue";
/** How often a failed request is sent in a row, as during an election. */
const MAX_ATTEMPTS = 60;
const NO_COPY = "no node that is up has an automatic copy of it; `shoal volume restore` can take one from a repository";

/** This type and the next two are those of src/plan/storage/rescue.rs. */
export interface RescueRequest {
  scope: { node: string };
  step: "plan" | { run: { id: string } };
}

export interface RescueReport {
  volumes: RescuedVolume[];
  isFinal: boolean;
}

export interface RescuedVolume {
  volume: string;
  /** `NAMESPACE/NAME`, or empty. */
  claim: string;
  target: string;
  /** `time` is in microseconds since the epoch. */
  copy: { holder: string; time: number; diskBytes: number } | null;
  error: string | null;
  /** A limit of the rescue, for example that its pods will not run on the target. */
  warning: string | null;
  isRestored: boolean;
}

export interface RescueContext {
  send: (step: RescueRequest["step"]) => Promise<RescueReport>;
  pause: () => Promise<void>;
  /** Stops the polling. The leader continues the rescue. */
  signal: AbortSignal;
  onProgress: (volumes: RescuedVolume[]) => void;
}

export function rescueCommand(node: string): string {
  return `shoal volume rescue --node ${node}`;
}

/** Why the volume cannot be restored, or has not been. */
export function obstacleOf({ error, copy }: RescuedVolume): string | undefined {
  return error ?? (copy ? undefined : NO_COPY);
}

/** Starts the rescue `id` and resolves to its result. The same request makes a new leader continue it. */
export async function runRescue(
  id: string,
  planned: readonly RescuedVolume[],
  context: RescueContext,
): Promise<RescuedVolume[]> {
  for (let failures = 0; ; await context.pause()) {
    context.signal.throwIfAborted();
    const report = await context.send({ run: { id } }).catch((thrown: unknown) => {
      failures += 1;
      if ((thrown instanceof ApiError && thrown.code < 500) || failures >= MAX_ATTEMPTS) throw thrown;
    });
    if (!report) continue;
    failures = 0;
    if (report.isFinal) return withEarlier(report.volumes, planned);
    // The report is empty until the leader has planned.
    if (report.volumes.length > 0) context.onProgress(withEarlier(report.volumes, planned));
  }
}

/** A new leader does not report the volumes that its predecessor has restored. */
function withEarlier(reported: readonly RescuedVolume[], planned: readonly RescuedVolume[]): RescuedVolume[] {
  const names = new Set(reported.map(({ volume }) => volume));
  const earlier = planned.filter((one) => !names.has(one.volume) && !obstacleOf(one));
  return [...earlier.map((one) => ({ ...one, isRestored: true })), ...reported];
}
