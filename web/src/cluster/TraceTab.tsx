// `shoal net trace`: the form, and the request. The address holds the question, so that a trace has a link.
import type { Pod, Service } from "kubernetes-types/core/v1";
import { Route } from "lucide-preact";
import type { VNode } from "preact";
import { useLocation } from "preact-iso";
import { useEffect, useState } from "preact/hooks";
import { PODS, SERVICES } from "../api/builtin";
import { useList } from "../api/hooks";
import type { Loadable } from "../api/objects";
import { request, toError } from "../api/request";
import { useNamespace } from "../frame/namespace";
import { links } from "../links";
import { Async, Button, Card, Empty, Select, TextField } from "../ui";
import { compareNames, podName } from "./nodes";
import { TracePicture } from "./TracePicture";

const MAX_POD_OPTIONS = 500;
const MAX_SUGGESTIONS = 8;

/** The query parameters. `from` is NAMESPACE/POD. */
type Question = Record<"from" | "to" | "port" | "protocol", string>;

export function TraceTab(): VNode {
  const { query, route } = useLocation();
  const { from = "", to = "", port = "80", protocol = "TCP" } = query;
  const [attempt, setAttempt] = useState(0);
  const asked = { from, to, port, protocol };
  const lines = useTrace(asked, attempt);
  const ask = (question: Question): void => {
    route(links.cluster("trace", question), true);
    setAttempt(attempt + 1);
  };
  return (
    <>
      <Card>
        <TraceForm initial={asked} onSubmit={ask} />
      </Card>
      <Card>
        {from && to ? (
          <Async value={lines}>{(data) => <TracePicture lines={data} />}</Async>
        ) : (
          <Empty icon={Route} title="Follow a packet through the cluster">
            Choose a pod and a destination to see how DNS, Services and NetworkPolicies treat the connection.
          </Empty>
        )}
      </Card>
    </>
  );
}

function useTrace({ from, to, port, protocol }: Question, attempt: number): Loadable<string[]> {
  const [state, setState] = useState<Loadable<string[]>>({ loading: true });
  useEffect(() => {
    if (!from || !to) return;
    let isActive = true;
    const [namespace, pod = ""] = from.split("/");
    const body = { namespace, pod, to, port: Number(port), protocol };
    setState({ loading: true });
    request<{ lines: string[] }>("/shoal/v1/explain/trace", { method: "POST", body }).then(
      ({ lines }) => isActive && setState({ loading: false, data: lines }),
      (thrown: unknown) => isActive && setState({ loading: false, error: toError(thrown) }),
    );
    return () => {
      isActive = false;
    };
  }, [from, to, port, protocol, attempt]);
  return state;
}

function TraceForm({ initial, onSubmit }: { initial: Question; onSubmit: (question: Question) => void }): VNode {
  const [draft, setDraft] = useState(initial);
  const pods = useList<Pod>(PODS, { namespace: useNamespace() });
  const running = (pods.data ?? []).filter(({ status }) => status?.phase === "Running").map(podName);
  const sources = [...new Set([...running.sort(compareNames).slice(0, MAX_POD_OPTIONS), draft.from])].filter(Boolean);
  const question = { ...draft, from: draft.from || (sources[0] ?? ""), to: draft.to.trim() };
  const set = (field: keyof Question) => (value: string) => setDraft({ ...question, [field]: value });
  const submit = (event: Event): void => {
    event.preventDefault();
    onSubmit(question);
  };
  const suggest = (destination: Partial<Question>): void => {
    setDraft({ ...question, ...destination });
    onSubmit({ ...question, ...destination });
  };
  return (
    <form class="stack" onSubmit={submit}>
      <div class="cluster-trace-form">
        <Select label="From pod" options={sources} value={question.from} onChange={set("from")} />
        <TextField required label="To" placeholder="A name or an IP address" value={draft.to} onChange={set("to")} />
        <TextField required label="Port" type="number" min={1} max={65535} value={draft.port} onChange={set("port")} />
        <Select label="Protocol" options={["TCP", "UDP", "SCTP"]} value={draft.protocol} onChange={set("protocol")} />
        <Button type="submit" variant="primary" disabled={!question.from}>
          Trace
        </Button>
      </div>
      {!pods.loading && sources.length === 0 && <p class="muted">Select a namespace that has a running pod.</p>}
      {running.length > MAX_POD_OPTIONS && <p class="muted">The list of pods is incomplete. Select a namespace.</p>}
      {question.from && <Suggestions namespace={question.from.split("/")[0] ?? ""} onPick={suggest} />}
    </form>
  );
}

function Suggestions(props: { namespace: string; onPick: (destination: Partial<Question>) => void }): VNode | null {
  const services = useList<Service>(SERVICES, { namespace: props.namespace }).data ?? [];
  const destinations = services
    .flatMap(({ metadata, spec }) =>
      (spec?.ports ?? []).map(({ port, protocol = "TCP" }) => ({
        to: metadata?.name ?? "",
        port: `${port}`,
        protocol,
      })),
    )
    .sort((left, right) => compareNames(left.to, right.to));
  if (destinations.length === 0) return null;
  return (
    <div class="row">
      <span class="muted small">Services in {props.namespace}</span>
      {destinations.slice(0, MAX_SUGGESTIONS).map((destination) => (
        <Button small onClick={() => props.onPick(destination)}>
          {destination.to}:{destination.port}
          {destination.protocol !== "TCP" && `/${destination.protocol}`}
        </Button>
      ))}
    </div>
  );
}
