// The list of current problems.
import { ArrowRight, CircleCheck } from "lucide-preact";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { links } from "../links";
import { Age, Badge, Button, Card, Empty, formatCount, InlineCode } from "../ui";
import type { Problem } from "./problems";

const FIRST_PAGE = 6;
const PAGE = 25;

export function ProblemList({
  problems,
  isCurrent,
}: {
  problems: readonly Problem[];
  isCurrent: boolean;
}): VNode | null {
  const [limit, setLimit] = useState(FIRST_PAGE);
  if (problems.length === 0 && !isCurrent) return null;
  return (
    <Card title="Problems" subtitle={problems.length > 1 && `${problems.length}, worst first`} flush>
      {problems.length === 0 ? (
        <Empty icon={CircleCheck} title="Nothing needs attention">
          Problems appear here as they happen, each with its cause and the next step.
        </Empty>
      ) : (
        <ul class="plain-list overview-problems">
          {problems.slice(0, limit).map((problem) => (
            <ProblemItem key={problem.key} problem={problem} />
          ))}
        </ul>
      )}
      {problems.length > limit && (
        <div class="table-more row">
          <span class="muted grow">
            {limit} of {problems.length} problems
          </span>
          <Button small onClick={() => setLimit(limit + PAGE)}>
            Show more
          </Button>
        </div>
      )}
    </Card>
  );
}

function ProblemItem({ problem }: { problem: Problem }): VNode {
  const { health, subject, reason, cause, nextStep, action, pods = 0, since } = problem;
  const { name, namespace } = subject?.object.metadata ?? {};
  const context = [subject?.resource.kind, namespace && `in ${namespace}`].filter(Boolean).join(" ");
  return (
    <li data-health={health}>
      <div class="overview-problem">
        <div class="row">
          <h3>{subject ? <a href={links.of(subject.resource, subject.object)}>{name}</a> : "Cluster"}</h3>
          <Badge health={health}>{reason}</Badge>
          <span class="muted small">
            {context}
            {pods > 1 && ` · ${formatCount(pods, "pod")}`}
            {since && (
              <>
                {" "}
                · for <Age time={since} />
              </>
            )}
          </span>
        </div>
        <p class="overview-cause" title={cause}>
          {subject ? cause : <InlineCode text={cause} />}
        </p>
        <p class="overview-step muted">
          <ArrowRight size={13} role="img" aria-label="Next step" />
          <span>
            <InlineCode text={nextStep} />
          </span>
        </p>
      </div>
      <Button href={action.href}>{action.label}</Button>
    </li>
  );
}
