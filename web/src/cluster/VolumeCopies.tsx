// The automatic copies of local volumes, and the dead nodes whose volumes can be rescued from them.
import { LifeBuoy } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { Button, Card, type Column, CopyText, Facts, InlineCode, Notice, Table } from "../ui";
import { rescueCommand } from "./rescue";
import { RescueDialog } from "./RescueDialog";
import type { ClusterStatus, CopyReport } from "./status";

const SINGLE_COLUMNS: Column<string>[] = [{ header: "Volumes with one copy", wrap: true, cell: (claim) => claim }];

export function VolumeCopies({ status: { volumeCopies, verdict } }: { status: ClusterStatus }): VNode {
  // The dialog outlasts the node's entry in the report, which ends with the rescue and is absent during an election.
  const [rescued, setRescued] = useState<string>();
  return (
    <>
      {volumeCopies && <Copies report={volumeCopies} shownProblems={verdict.reasons} onRescue={setRescued} />}
      {rescued && <RescueDialog node={rescued} onClose={() => setRescued(undefined)} />}
    </>
  );
}

/** `shownProblems` are already at the top of the page. */
function Copies(props: { report: CopyReport; shownProblems: string[]; onRescue: (node: string) => void }): VNode {
  const { copied, waiting, single, problems, stranded, returned } = props.report;
  const notices = [...Object.values(problems).filter((text) => !props.shownProblems.includes(text)), ...returned];
  return (
    <Card title="Automatic copies of local volumes">
      <div class="stack">
        <Facts
          inline
          items={[
            ["Copied to another node", String(copied)],
            ["Waiting for a copy", String(waiting)],
            ["Overdue", String(Object.keys(problems).length)],
          ]}
        />
        {Object.entries(stranded).map(([node, claims]) => (
          <Stranded key={node} node={node} claims={claims} onRescue={() => props.onRescue(node)} />
        ))}
        {notices.map((text) => (
          <Notice key={text} health="degraded">
            <InlineCode text={text} />
          </Notice>
        ))}
        {single.length > 0 && (
          <>
            <p>
              No other node stores volume data, or <code>backup.automatic</code> is false.
            </p>
            <Table label="Volumes with one copy" columns={SINGLE_COLUMNS} rows={single} />
          </>
        )}
      </div>
    </Card>
  );
}

function Stranded({ node, claims, onRescue }: { node: string; claims: string[]; onRescue: () => void }): VNode {
  const action = (
    <Button icon={LifeBuoy} onClick={onRescue}>
      Rescue volumes
    </Button>
  );
  return (
    <Notice health="failed" title={`Node ${node} is down`} action={action}>
      <div class="stack tight">
        <p class="wrap">If its machine is lost, restore these volumes on other nodes: {claims.join(", ")}.</p>
        <CopyText block text={rescueCommand(node)} label={`Copy the rescue command for ${node}`} />
      </div>
    </Notice>
  );
}
