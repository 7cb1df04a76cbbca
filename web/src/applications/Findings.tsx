// The problems of an application or a workload, each with its cause and the next step.
import type { VNode } from "preact";
import { formatCount, HealthIcon } from "../ui";
import type { Finding } from "./application";
import type { Vertex } from "./vertex";

const MAX_FINDINGS = 3;

interface FindingsProps {
  findings: Finding[];
  linkTo: (vertex: Vertex, tab?: string) => string | undefined;
}

export function Findings({ findings, linkTo }: FindingsProps): VNode | null {
  if (findings.length === 0) return null;
  return (
    <ul class="app-findings plain-list" aria-label="Problems">
      {findings.slice(0, MAX_FINDINGS).map(({ vertex, cause, nextStep, tab, others }) => {
        const href = linkTo(vertex, tab);
        return (
          <li key={vertex.id} data-health={vertex.health}>
            <HealthIcon health={vertex.health} size={14} />
            <p class="wrap">
              <strong>
                {vertex.kind} {vertex.name}
                {others > 0 && ` and ${others} more`}:
              </strong>{" "}
              {cause} {href ? <a href={href}>{nextStep}</a> : nextStep}
            </p>
          </li>
        );
      })}
      {findings.length > MAX_FINDINGS && (
        <li data-health="unknown">{formatCount(findings.length - MAX_FINDINGS, "more problem")}</li>
      )}
    </ul>
  );
}
