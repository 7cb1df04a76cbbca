// Creates a join token, shows the command for the new host, and lists the tokens that are still valid.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { useFetch } from "../api/hooks";
import { request } from "../api/request";
import { Age, Async, Button, type Column, CopyText, Dialog, formatTime, Notice, Select, Table, useAction } from "../ui";
import { joinCommand } from "./join";
import { useMembers } from "./status";

const TOKENS = "/shoal/v1/tokens";
const LIFETIMES = [
  { value: "3600", label: "1 hour" },
  { value: "86400", label: "1 day" },
  { value: "604800", label: "7 days (workers only)" },
];
const USES = [
  { value: "1", label: "One node" },
  { value: "", label: "Any number of nodes" },
];

interface JoinToken {
  id: string;
  expires: string;
  /** Null if the uses are not limited. */
  usesLeft?: number | null;
  /** Whether its nodes are workers that are never promoted. */
  workerOnly?: boolean;
}

export function JoinDialog({ onClose }: { onClose: () => void }): VNode {
  const [lifetime, setLifetime] = useState("3600");
  const [uses, setUses] = useState("1");
  const [created, setCreated] = useState<JoinToken & { token: string }>();
  const members = useMembers();
  const { run, busy, error } = useAction();
  const create = async (): Promise<void> => {
    const body = { ttl_seconds: Number(lifetime), uses: uses ? Number(uses) : undefined };
    setCreated(await request(TOKENS, { method: "POST", body }));
  };
  const footer = (
    <Button variant="primary" busy={busy} onClick={created ? onClose : () => run(create, { quiet: true })}>
      {created ? "Done" : "Create join command"}
    </Button>
  );
  return (
    <Dialog wide title="Add a node" onClose={onClose} footer={footer}>
      {created ? (
        <>
          <p>Copy the shoal binary to the new host, and run this command there:</p>
          <div class="cluster-command">
            <Async value={members}>
              {({ items }) => <CopyText block text={joinCommand(items)} label="Copy the join command" />}
            </Async>
          </div>
          <p>When it asks for the token, paste this one and press Enter:</p>
          <div class="cluster-command">
            <CopyText block text={created.token} label="Copy the token" />
          </div>
          <p class="muted">
            The token is a secret and is shown only once. It expires on {formatTime(created.expires)}.
          </p>
        </>
      ) : (
        <>
          <p>
            A new node needs a join token and the address of a member. The cluster chooses its role, but a token that
            lasts more than a day admits only workers that are never promoted.
          </p>
          <div class="row">
            <Select label="The token is valid for" options={LIFETIMES} value={lifetime} onChange={setLifetime} />
            <Select label="It admits" options={USES} value={uses} onChange={setUses} />
          </div>
        </>
      )}
      {error && <Notice health="failed">{error.message}</Notice>}
      <Tokens createdId={created?.id} onRevoked={(id) => id === created?.id && setCreated(undefined)} />
    </Dialog>
  );
}

function Tokens({ createdId, onRevoked }: { createdId?: string; onRevoked: (id: string) => void }): VNode {
  const [revokedId, setRevokedId] = useState("");
  const [confirmingId, setConfirmingId] = useState("");
  const tokens = useFetch<{ items: JoinToken[] }>(TOKENS, { version: `${createdId} ${revokedId}` });
  const { run, busy, error } = useAction();
  const revoke = async (id: string): Promise<void> => {
    await request(`${TOKENS}/${encodeURIComponent(id)}`, { method: "DELETE" });
    setRevokedId(id);
    onRevoked(id);
  };
  const revokeButton = ({ id }: JoinToken): VNode => {
    const isConfirming = id === confirmingId;
    const onClick = (): unknown => (isConfirming ? run(() => revoke(id), { quiet: true }) : setConfirmingId(id));
    return (
      <Button small variant={isConfirming ? "danger" : "default"} busy={busy && isConfirming} onClick={onClick}>
        {isConfirming ? "Confirm revocation" : "Revoke"}
      </Button>
    );
  };
  const columns: Column<JoinToken>[] = [
    { header: "Valid token", cell: ({ id }) => <span class="mono">{id}</span> },
    { header: "Uses left", cell: ({ usesLeft }) => usesLeft ?? "Any" },
    { header: "Admits", cell: ({ workerOnly }) => (workerOnly ? "Workers" : "Any role") },
    { header: "Expires", cell: ({ expires }) => <Age time={expires} /> },
    { header: "", align: "right", cell: revokeButton },
  ];
  const isValid = ({ expires, usesLeft }: JoinToken): boolean => usesLeft !== 0 && Date.parse(expires) > Date.now();
  return (
    <>
      <Async value={tokens}>
        {({ items }) => (
          <Table
            label="Join tokens"
            columns={columns}
            rows={items.filter(isValid)}
            rowKey={({ id }) => id}
            empty={null}
          />
        )}
      </Async>
      {error && <Notice health="failed">{error.message}</Notice>}
    </>
  );
}
