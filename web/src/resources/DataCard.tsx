// The entries of a ConfigMap or Secret. A Secret's value enters the document only when the user reveals it.
import { Download, Eye, EyeOff } from "lucide-preact";
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { Button, Card, CopyButton, Empty, formatBytes, formatCount } from "../ui";
import { type DataEntry, dataEntries, type DataObject } from "./data";
import { LongText } from "./LongText";

const PREVIEW_LENGTH = 2000;

export function DataCard({ object }: { object: DataObject }): VNode {
  const entries = useMemo(() => dataEntries(object), [object]);
  return (
    <Card flush title="Data" subtitle={formatCount(entries.length, "key")}>
      {entries.length === 0 && <Empty title="No data">Add keys in the YAML tab.</Empty>}
      <ul class="plain-list resources-data">
        {entries.map((entry) => (
          <Entry key={entry.key} entry={entry} isSecret={object.kind === "Secret"} />
        ))}
      </ul>
    </Card>
  );
}

function Entry({ entry, isSecret }: { entry: DataEntry; isSecret: boolean }): VNode {
  const { key, bytes, text } = entry;
  const [isShown, setShown] = useState(!isSecret);
  return (
    <li>
      <div class="row">
        <strong class="wrap">{key}</strong>
        <span class="muted small grow nowrap">
          {formatBytes(bytes.length)}
          {text === undefined && ", binary"}
        </span>
        {isSecret && text !== undefined && (
          <Button
            small
            icon={isShown ? EyeOff : Eye}
            label={`${isShown ? "Hide" : "Reveal"} ${key}`}
            onClick={() => setShown(!isShown)}
          >
            {isShown ? "Hide" : "Reveal"}
          </Button>
        )}
        {text !== undefined && <CopyButton text={text} label={`Copy ${key}`} />}
        <Button small variant="ghost" icon={Download} label={`Download ${key}`} onClick={() => download(entry)} />
      </div>
      {isShown && text && (
        <pre class="code-block">
          <LongText text={text} limit={PREVIEW_LENGTH} />
        </pre>
      )}
    </li>
  );
}

function download({ key, bytes }: DataEntry): void {
  const link = document.createElement("a");
  // The type keeps a browser from rendering the content in the dashboard's origin.
  link.href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  link.download = key;
  link.click();
  URL.revokeObjectURL(link.href);
}
