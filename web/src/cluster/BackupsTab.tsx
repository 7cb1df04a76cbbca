// The schedule of backups, the volumes that lack one, the backup files, and a download of a new backup.
import type { ConfigMap } from "kubernetes-types/core/v1";
import { Archive, Download } from "lucide-preact";
import type { VNode } from "preact";
import { CONFIG_MAPS } from "../api/builtin";
import { useList } from "../api/hooks";
import { send } from "../api/request";
import { Age, Async, Card, type Column, ConfirmButton, CopyButton, CopyText, Empty, Facts, formatBytes } from "../ui";
import { formatDuration, formatTime, Notice, Table, type Task } from "../ui";
import { BACKUP_RECORD, describeContents, parseBackupFiles } from "./backups";
import type { BackupCoverage, BackupFile, BackupStatus, ClusterStatus, UncoveredVolume } from "./status";

const SECRET_COMMAND =
  "kubectl -n kube-system create secret generic shoal-backup-repository --from-file=passphrase=passphrase.txt";
const SCHEDULE_COMMAND = "shoal config set backup.repository=/mnt/backups backup.every=6h backup.keep=28";
const DOWNLOAD_TIMEOUT_MS = 10 * 60_000;
/** The browser needs the object URL until it has begun to save the file. */
const OBJECT_URL_LIFETIME_MS = 60_000;

const RESTORE_HINT = (
  <>
    To restore one, run <code>shoal restore PATH</code> on its node
  </>
);
const COLUMNS: Column<BackupFile>[] = [
  { header: "Time", cell: ({ time }) => formatTime(time) },
  { header: "Node", cell: ({ node }) => node },
  { header: "Size", align: "right", cell: ({ sizeBytes }) => formatBytes(sizeBytes) },
  { header: "Encrypted", wideOnly: true, cell: ({ encrypted }) => (encrypted ? "Yes" : "No") },
  { header: "Path", wrap: true, wideOnly: true, cell: ({ path }) => <span class="mono">{path}</span> },
  { header: "", align: "right", cell: ({ path }) => <CopyButton text={path} label="Copy the path" /> },
];
const VOLUME_COLUMNS: Column<UncoveredVolume>[] = [
  { header: "Volume", wrap: true, cell: ({ claim, volume }) => claim || volume },
  { header: "Last backup", cell: ({ lastBackup }) => (lastBackup ? <Age ago time={lastBackup} /> : "None recorded") },
];
const UNSAVED_COLUMNS: Column<string>[] = [{ header: "Volume", wrap: true, cell: (volume) => volume }];

const download: Task = async ({ onWarning }) => {
  const signal = AbortSignal.timeout(DOWNLOAD_TIMEOUT_MS);
  const response = await send("/shoal/v1/backup", { accept: "*/*", signal, onWarning });
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await response.blob());
  link.download = `shoal-${new Date().toISOString().slice(0, 19).replaceAll(":", "-")}Z.backup`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), OBJECT_URL_LIFETIME_MS);
};

export function BackupsTab({ status }: { status: ClusterStatus }): VNode {
  const { namespace, name, key } = BACKUP_RECORD;
  const record = useList<ConfigMap>(CONFIG_MAPS, { namespace, fieldSelector: `metadata.name=${name}` });
  const coverage = status.volumeBackups;
  const needsRepository = coverage ? !coverage.scheduled : !status.backups?.schedule;
  const automatic = (status.automaticBackups ?? []).flatMap(({ files }) => files);
  const allFiles = (recorded: string | undefined): BackupFile[] =>
    [...parseBackupFiles(recorded), ...automatic].sort((one, other) => other.time.localeCompare(one.time));
  const empty = (
    <Empty icon={Archive} title="No backup files">
      Automatic backups and the files in <code>backup.directory</code> appear here. They hold no volume data.
    </Empty>
  );
  // The browser cannot encrypt the file, so a cluster with `backup.recipients` gets the command instead.
  const action =
    status.backupRecipients.length > 0 ? (
      <CopyText text="shoal backup cluster.backup" label="Copy the backup command" />
    ) : (
      <ConfirmButton
        icon={Download}
        title="Download a backup?"
        confirmLabel="Download"
        onConfirm={download}
        body={
          <p>
            The file is not encrypted. It holds every object, including Secrets and the ServiceAccount signing keys, but
            no volume data. To encrypt it, use <code>shoal backup</code> instead.
          </p>
        }
      >
        Download a backup
      </ConfirmButton>
    );
  return (
    <>
      {status.restoring && <Notice health="progressing">A restore is in progress, so scheduled backups wait.</Notice>}
      <Card title="Schedule" actions={action}>
        <div class="stack">
          <Schedule backups={status.backups} />
          {needsRepository && <RepositorySetup />}
        </div>
      </Card>
      {coverage && <Coverage coverage={coverage} />}
      {status.unsavedVolumes && (
        <Card flush title="Not saved by any backup" subtitle="Back these up with the storage system's own tools">
          <Table label="Volumes that are not saved" columns={UNSAVED_COLUMNS} rows={status.unsavedVolumes} />
        </Card>
      )}
      <Card flush title="Files (objects only)" subtitle={RESTORE_HINT}>
        <Async value={record}>
          {([found]) => <Table label="Backups" columns={COLUMNS} rows={allFiles(found?.data?.[key])} empty={empty} />}
        </Async>
      </Card>
    </>
  );
}

function RepositorySetup(): VNode {
  return (
    <>
      <p>
        No schedule saves volume data. These commands schedule encrypted backups of objects and local volumes. Use a
        network mount that all voters have, and keep the passphrase outside the cluster.
      </p>
      <CopyText block text={SECRET_COMMAND} label="Copy the command for the passphrase" />
      <CopyText block text={SCHEDULE_COMMAND} label="Copy the command for the schedule" />
    </>
  );
}

function Coverage({ coverage }: { coverage: BackupCoverage }): VNode {
  const { total, excluded, missing, stale, maxAgeSeconds, volumes } = coverage;
  const uncovered = missing + stale;
  return (
    <Card title="Local volumes">
      <div class="stack">
        <Facts
          inline
          items={[
            ["Recent backup", String(total - excluded - uncovered)],
            ["No backup", String(missing)],
            [`Backup older than ${formatDuration(maxAgeSeconds * 1000)}`, String(stale)],
            ["Excluded", String(excluded)],
          ]}
        />
        {uncovered > 0 && (
          <>
            <Notice health="degraded">These volumes have no recent backup. Local volumes are not replicated.</Notice>
            <Table label="Unprotected volumes" columns={VOLUME_COLUMNS} rows={volumes} />
          </>
        )}
        {uncovered > volumes.length && <p class="muted">Only the first {volumes.length} are listed.</p>}
      </div>
    </Card>
  );
}

function Schedule({ backups }: { backups: BackupStatus | null }): VNode {
  if (!backups?.schedule) return <p>Scheduled backups are off.</p>;
  const { schedule, lastSuccess, lastFailure, problem } = backups;
  return (
    <div class="stack">
      {problem && <Notice health="degraded">{problem}</Notice>}
      <Facts
        inline
        items={[
          ["Interval", formatDuration(schedule.everySeconds * 1000)],
          ["Location", <span class="mono">{schedule.directory}</span>],
          ["Last success", lastSuccess ? <Age ago time={lastSuccess.time} /> : "None"],
          ["Contents", lastSuccess && describeContents(lastSuccess)],
          [
            "Last failure",
            !problem && lastFailure && (
              <>
                <Age ago time={lastFailure.time} /> on {lastFailure.node}: {lastFailure.message}
              </>
            ),
          ],
        ]}
      />
    </div>
  );
}
