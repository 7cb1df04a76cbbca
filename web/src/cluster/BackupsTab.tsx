// The schedule of backups, the volumes that lack one, the backup files, and a download of a new backup.
import type { ConfigMap } from "kubernetes-types/core/v1";
import { Archive, Download } from "lucide-preact";
import type { VNode } from "preact";
import { CONFIG_MAPS } from "../api/builtin";
import { useList } from "../api/hooks";
import { send } from "../api/request";
import { Age, Async, Card, type Column, ConfirmButton, CopyButton, CopyText, Empty, Facts, formatBytes } from "../ui";
import { formatDuration, formatTime, Notice, Table, type Task } from "../ui";
import { FILE_RECORD, parseBackupFiles, parseSavedVolumes, parseSchedule, type RecordPlace } from "./backups";
import { REPOSITORY_RECORD, type SavedVolume, type ScheduleState, VOLUME_INDEX } from "./backups";
import type { BackupCoverage, BackupFile, ClusterStatus, UncoveredVolume } from "./status";
import { VolumeCopies } from "./VolumeCopies";

const SCHEDULE_COMMAND = "shoal backup schedule /mnt/backups --passphrase-file passphrase.txt --every 6h --keep 28";
const DOWNLOAD_TIMEOUT_MS = 10 * 60_000;
/** The browser needs the object URL until it has begun to save the file. */
const OBJECT_URL_LIFETIME_MS = 60_000;

const RESTORE_HINT = (
  <>
    To restore one, run <code>shoal restore PATH</code> on its node
  </>
);
const REPOSITORY_HINT = (
  <>
    A path is LOCATION#ID. To restore one, run <code>shoal restore LOCATION --backup ID</code>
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
const SAVED_COLUMNS: Column<SavedVolume>[] = [
  { header: "Volume", wrap: true, cell: ({ name }) => name },
  { header: "Location", wrap: true, cell: ({ location }) => <span class="mono">{location}</span> },
  { header: "Last backup", cell: ({ time }) => <Age ago time={time} /> },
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

/** Also returns the text, which is undefined until it is loaded. */
function useRecord({ name, key }: RecordPlace): [ReturnType<typeof useList<ConfigMap>>, string | undefined] {
  const list = useList<ConfigMap>(CONFIG_MAPS, { namespace: "kube-system", fieldSelector: `metadata.name=${name}` });
  return [list, list.data?.[0]?.data?.[key]];
}

export function BackupsTab({ status }: { status: ClusterStatus }): VNode {
  const [fileList, fileRecord] = useRecord(FILE_RECORD);
  const [repositoryList, repositoryRecord] = useRecord(REPOSITORY_RECORD);
  const savedVolumes = parseSavedVolumes(useRecord(VOLUME_INDEX)[1]);
  const inRepository = parseBackupFiles(repositoryRecord);
  const coverage = status.volumeBackups;
  const automatic = (status.automaticBackups ?? []).flatMap(({ files }) => files);
  const files = [...parseBackupFiles(fileRecord), ...automatic].sort((one, other) =>
    other.time.localeCompare(one.time),
  );
  const schedule = (record: string | undefined, contents: string): VNode | undefined => {
    const state = parseSchedule(record);
    return state && <Schedule state={state} contents={contents} shownProblem={status.backups?.problem} />;
  };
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
      <VolumeCopies status={status} />
      <Card title="Schedule for the repository">
        <Async value={repositoryList}>
          {() => schedule(repositoryRecord, "Objects and volume data") ?? <RepositorySetup />}
        </Async>
      </Card>
      <Card title="Schedule for files" actions={action}>
        <Async value={fileList}>
          {() =>
            schedule(fileRecord, "Objects only, no volume data") ?? (
              <p>
                Off, because <code>backup.directory</code> is not set.
              </p>
            )
          }
        </Async>
      </Card>
      {coverage && <Coverage coverage={coverage} />}
      {status.unsavedVolumes && (
        <Card flush title="Not saved by any backup" subtitle="Back these up with the storage system's own tools">
          <Table label="Volumes that are not saved" columns={UNSAVED_COLUMNS} rows={status.unsavedVolumes} />
        </Card>
      )}
      {savedVolumes.length > 0 && (
        <Card flush title="Saved volumes">
          <Table label="Saved volumes" columns={SAVED_COLUMNS} rows={savedVolumes} />
        </Card>
      )}
      {inRepository.length > 0 && (
        <Card flush title="Repository (objects and volume data)" subtitle={REPOSITORY_HINT}>
          <Table label="Repository" columns={COLUMNS.slice(0, -1)} rows={inRepository} />
        </Card>
      )}
      <Card flush title="Files (objects only)" subtitle={RESTORE_HINT}>
        <Async value={fileList}>{() => <Table label="Backups" columns={COLUMNS} rows={files} empty={empty} />}</Async>
      </Card>
    </>
  );
}

function RepositorySetup(): VNode {
  return (
    <div class="stack">
      <p>
        No schedule saves volume data to a repository. This command schedules encrypted backups of objects and volumes.
        Use a bucket, or a network mount that all voters have, and keep the passphrase outside the cluster.
      </p>
      <CopyText block text={SCHEDULE_COMMAND} label="Copy the command for the schedule" />
    </div>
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
            <Notice health="degraded">These volumes have no recent backup in a repository.</Notice>
            <Table label="Unprotected volumes" columns={VOLUME_COLUMNS} rows={volumes} />
          </>
        )}
        {uncovered > volumes.length && <p class="muted">Only the first {volumes.length} are listed.</p>}
      </div>
    </Card>
  );
}

/** `shownProblem` is already at the top of the page. */
function Schedule(props: { state: ScheduleState; contents: string; shownProblem?: string | null }): VNode {
  const { location, everySeconds, lastSuccess, lastFailure, isFailing } = props.state;
  return (
    <Facts
      inline
      items={[
        ["Interval", formatDuration(everySeconds * 1000)],
        ["Location", <span class="mono">{location}</span>],
        ["Contents", props.contents],
        ["Last success", lastSuccess ? <Age ago time={lastSuccess.time} /> : "None"],
        [
          isFailing ? "Failing, last attempt" : "Last failure",
          lastFailure && (
            <>
              <Age ago time={lastFailure.time} /> on {lastFailure.node}
              {!props.shownProblem?.includes(lastFailure.message) && `: ${lastFailure.message}`}
            </>
          ),
        ],
      ]}
    />
  );
}
