// Reads the records of scheduled backups (src/plan/cluster/backups.rs) and the index of saved volumes
// (src/plan/storage/coverage.rs). As on the server, a missing or damaged one is empty until the nodes rebuild it.
import type { BackupFile, BackupStatus } from "./status";

/** A key of a ConfigMap in kube-system. */
export interface RecordPlace {
  name: string;
  key: string;
}

export const FILE_RECORD: RecordPlace = { name: "shoal-backups", key: "history.json" };
export const REPOSITORY_RECORD: RecordPlace = { name: "shoal-repository-backups", key: "history.json" };
export const VOLUME_INDEX: RecordPlace = { name: "shoal-volume-backups", key: "index.json" };

export interface ScheduleState {
  location: string;
  everySeconds: number;
  /** The newest backup at this location. A success at an earlier location does not count. */
  lastSuccess?: BackupFile;
  lastFailure: BackupStatus["lastFailure"];
  isFailing: boolean;
}

export interface SavedVolume {
  name: string;
  location: string;
  time: string;
}

interface VolumeIndex {
  repositories?: Record<string, Record<string, { claim: string; backups: [microseconds: number][] }>>;
}

/** Newest first. */
export function parseBackupFiles(text: string | undefined): BackupFile[] {
  const isValid = ({ time, node, path }: BackupFile): boolean =>
    [time, node, path].every((field) => typeof field === "string");
  return read(text, ({ files = [] }: { files?: BackupFile[] }) => files.filter(isValid).reverse()) ?? [];
}

/** Undefined if the schedule is off. */
export function parseSchedule(text: string | undefined): ScheduleState | undefined {
  return read(
    text,
    ({ schedule, lastFailure, consecutiveFailures }: BackupStatus & { consecutiveFailures: number }) => {
      if (!schedule) return undefined;
      const base = schedule.directory.replace(/\/+$/, "");
      const isHere = ({ path }: BackupFile): boolean => path.startsWith(`${base}/`) || path.startsWith(`${base}#`);
      return {
        location: schedule.directory,
        everySeconds: schedule.everySeconds,
        lastSuccess: parseBackupFiles(text).find(isHere),
        lastFailure,
        isFailing: consecutiveFailures > 0,
      };
    },
  );
}

/** The newest backup of each volume in each repository that can be read. */
export function parseSavedVolumes(text: string | undefined): SavedVolume[] {
  const saved = read(text, ({ repositories = {} }: VolumeIndex) =>
    Object.entries(repositories).flatMap(([location, volumes]) =>
      Object.entries(volumes).flatMap(([volume, { claim, backups }]) =>
        backups
          .slice(0, 1)
          .map(([at]) => ({ name: claim || volume, location, time: new Date(at / 1000).toISOString() })),
      ),
    ),
  );
  return (saved ?? []).sort((one, other) => other.time.localeCompare(one.time));
}

function read<T>(text: string | undefined, convert: (record: never) => T): T | undefined {
  try {
    return convert(JSON.parse(text ?? "{}") as never);
  } catch {
    return undefined;
  }
}
