// Reads the record of scheduled backups (src/plan/cluster/backups.rs).
import type { BackupFile } from "./status";

export const BACKUP_RECORD = { namespace: "kube-system", name: "shoal-backups", key: "history.json" };

/** A backup in a repository is recorded as `LOCATION#ID`. Any other is a file. */
export function describeContents({ path }: BackupFile): string {
  return /#[0-9a-f]+$/.test(path) ? "Objects and local volumes" : "Objects only, no volume data";
}

/** Newest first. As on the server, a missing or damaged record is empty until the nodes rebuild it. */
export function parseBackupFiles(text: string | undefined): BackupFile[] {
  try {
    const { files } = JSON.parse(text ?? "{}") as { files?: BackupFile[] };
    const isValid = ({ time, node, path }: BackupFile): boolean =>
      [time, node, path].every((field) => typeof field === "string");
    return (files ?? []).filter(isValid).reverse();
  } catch {
    return [];
  }
}
