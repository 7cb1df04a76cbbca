// The recently deleted objects, with the buttons that restore or purge them.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { useFetch } from "../api/hooks";
import { useNamespace } from "../frame/namespace";
import { links } from "../links";
import { Age, Async, Card, type Column, Page, Table } from "../ui";
import { deletionsPath, type HistoryEntry, type HistoryList, resourceOf } from "./api";
import { describeRetention, NoHistory, PAGE_SIZE, PurgeButton, REFRESH_MS, ShowOlder, UndoButton } from "./controls";
import { useUndoControls } from "./controls";

export function DeletedPage(): VNode {
  const namespace = useNamespace();
  const [limit, setLimit] = useState(PAGE_SIZE);
  const { onChoose, dialog, version } = useUndoControls();
  const deletions = useFetch<HistoryList>(deletionsPath(namespace, limit), { everyMs: REFRESH_MS, version });
  const columns: Column<HistoryEntry>[] = [
    {
      header: "Name",
      wrap: true,
      cell: (entry) => <a href={links.object(resourceOf(entry), entry.namespace, entry.name)}>{entry.name}</a>,
    },
    { header: "Kind", cell: ({ kind }) => kind },
    { header: "Namespace", wideOnly: true, cell: (entry) => entry.namespace },
    { header: "Deleted by", wrap: true, wideOnly: true, cell: ({ user }) => user },
    { header: "Deleted", cell: ({ time }) => <Age ago time={time} /> },
    {
      header: "",
      align: "right",
      cell: (entry) => (
        <>
          {entry.undoable && <UndoButton entry={entry} onChoose={onChoose} />}{" "}
          <PurgeButton entry={entry} onChoose={onChoose} />
        </>
      ),
    },
  ];
  const subtitle = [
    deletions.data?.items.length ? describeRetention(deletions.data) : undefined,
    namespace && "To see deleted namespaces and other cluster-scoped objects, select all namespaces.",
  ];
  return (
    <Page title="Recently deleted" subtitle={subtitle.filter(Boolean).join(" ")}>
      <Card flush>
        <Async value={deletions}>
          {(list) => (
            <Table
              label="Deleted objects"
              columns={columns}
              rows={list.items}
              rowKey={({ revision, resource, namespace, name }) => [revision, resource, namespace, name].join("/")}
              empty={<NoHistory title="No deleted objects" list={list} />}
            />
          )}
        </Async>
      </Card>
      {deletions.data && <ShowOlder list={deletions.data} limit={limit} onLimit={setLimit} />}
      {dialog}
    </Page>
  );
}
