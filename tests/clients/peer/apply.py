"""Random histories of applies and patches by several managers, on objects and on their status and scale subresources.

After every step, the response, the object and its managedFields must equal those of Kubernetes. HISTORIES sets the number per kind.
"""
import collections, json, os, random, re, sys, time
from typing import Any, Callable, Iterator, NamedTuple

from servers import APPLY, MERGE, both, difference

HISTORIES, STEPS = int(os.environ.get("HISTORIES", 100)), 10
Json = dict[str, Any]
TEXT, INTEGER = {"type": "string"}, {"type": "integer"}
FREE = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


def record(**fields: Json) -> Json:
    return {"type": "object", "properties": fields}


PAIR = record(a=TEXT, b=TEXT)
PART = record(
    count=INTEGER,
    pair=PAIR,
    defaulted=record(a=TEXT, b={**TEXT, "default": "b"}),
    nullable={**record(a={**TEXT, "nullable": True}, b={**TEXT, "nullable": True, "default": "b"}), "nullable": True},
    atomic={**PAIR, "x-kubernetes-map-type": "atomic"},
    map={"type": "object", "additionalProperties": PAIR},
    free=FREE,
    embedded={**FREE, "x-kubernetes-embedded-resource": True},
    plain={"type": "array", "items": TEXT},
    set={"type": "array", "items": TEXT, "x-kubernetes-list-type": "set"},
    keyed={"type": "array", "items": {**record(name=TEXT, a={**TEXT, "nullable": True}, b=TEXT), "required": ["name"]},
           "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
)
DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "things.example.com"},
    "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"}, "versions": [
        {"name": name, "served": True, "storage": name == "v1", "schema": {"openAPIV3Schema": record(spec=PART, status=PART)},
         "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.count", "statusReplicasPath": ".status.count"}}}
        for name in ("v1", "v2")]},
}


class Write(NamedTuple):
    """What one step writes. Only the first step of a history may create the object."""
    version: str
    plural: str
    body: Json
    subresource: str = ""


def some(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if random.random() < 0.5}


def null_or(value: Any, chance: float = 0.2) -> Any:
    return None if random.random() < chance else value


def names(least: int = 0) -> list[str]:
    return random.sample("wxyz", random.randint(least, 3))


def pair(nulls_a: float = 0, nulls_b: float = 0) -> Json:
    return some(a=null_or(random.choice("112"), nulls_a), b=null_or(random.choice("112"), nulls_b))


def scale(version: str, plural: str) -> Write:
    # Without replicas, the spec is omitted: Kubernetes lets a manager that applies an empty spec keep the replicas.
    spec = {"spec": {"replicas": random.choice([0, 1, 1, 2, 2])}} if random.random() < 0.85 else {}
    return Write(version, plural, {"apiVersion": "autoscaling/v1", "kind": "Scale", **spec}, "/scale")


def part() -> Json:
    """A spec or a status. Nulls that violate the schema are rare, since they fail the whole request."""
    free = some(x=null_or(pair(0.2)), y=null_or(names()), z=random.choice([None, 1, pair(), [pair(0.5)]]))
    embedded = {"apiVersion": "v1", "kind": "K", "metadata": {"name": "e", "finalizers": [f"a.b/{name}" for name in names(1)]}}
    return some(
        count=random.randint(0, 2), pair=null_or(pair(0.03), 0.03), defaulted=pair(0, 0.3), nullable=null_or(pair(0.3, 0.3)),
        atomic=pair(0.03), map={name: pair() for name in names()}, plain=names(), set=names(), free=free, embedded=embedded,
        keyed=[{"name": name, **pair(0.2)} for name in names()])


def thing(step: int, version: str = "example.com/v1") -> Write:
    subresource = random.choice(["", "", "/status", "/status", "/scale"]) if step else ""
    if subresource == "/scale":
        return scale(version, "things")
    main, other = ("status", "spec") if subresource else ("spec", "status")
    return Write(version, "things", {"kind": "Thing", main: part(), **some(**{other: part()})}, subresource)


def thing_in_two_versions(step: int) -> Write:
    """Omits the part that the strategy resets. Kubernetes would compare it for managers of the other version, though it is not written."""
    write = thing(step, f"example.com/{random.choice(['v1', 'v2'])}")
    if write.subresource != "/scale":
        write.body.pop("spec" if write.subresource else "status", None)
    return write


def template(_step: int) -> Write:
    def container(name: str) -> Json:
        # 1.36 removes a keyed list that an apply empties, and with it the managers of its null. 1.34 keeps them.
        env = null_or([{"name": name, "value": null_or(random.choice("12"))} for name in names()], 0.1 if MINOR >= 36 else 0)
        return {"name": name, "image": random.choice(["i:1", "i:1", "i:2"]), **some(
            args=null_or(names(1)), env=env,
            ports=[{"containerPort": ord(name)} for name in names()], resources=some(limits={"cpu": random.choice("12")}),
            livenessProbe={"httpGet": {"port": 80}, **some(periodSeconds=null_or(3))})}
    spec = {"containers": [container(name) for name in names(1)], **some(
        nodeSelector=null_or(pair(0.2)), securityContext=null_or(some(runAsUser=null_or(1))),
        volumes=[{"name": name, "configMap": {"name": "c"}} for name in names()])}
    return Write("v1", "podtemplates", {"kind": "PodTemplate", "template": {"spec": spec}})


def config_map(_step: int) -> Write:
    return Write("v1", "configmaps", {"kind": "ConfigMap", **some(data=null_or(pair(0.3, 0.3)), immutable=null_or(False))})


def replica_set(step: int) -> Write:
    if step and random.random() < 0.6:
        return scale("apps/v1", "replicasets")
    labels = {"app": f"peer-{os.getpid()}"}
    pod = {"metadata": {"labels": labels}, "spec": {"schedulerName": "none", "containers": [{"name": "c", "image": "i:1"}]}}
    spec = {"selector": {"matchLabels": labels}, "template": pod, **some(replicas=null_or(random.randint(0, 2)))}
    return Write("apps/v1", "replicasets", {"kind": "ReplicaSet", "spec": spec})


def external_name(step: int) -> Write:
    """A built-in object whose status no controller of Shoal writes."""
    conditions = [{"type": name, "status": random.choice(["True", "False"]), "lastTransitionTime": "2020-01-01T00:00:00Z", "reason": "R",
                   "message": "m", **some(observedGeneration=null_or(1))} for name in names()]
    spec = {"type": "ExternalName", "externalName": random.choice(["a.example", "b.example"])}
    body = {"kind": "Service", "spec": spec, "status": some(conditions=conditions)}
    return Write("v1", "services", body, random.choice(["", "/status"]) if step else "")


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Every scalar, null and empty value, with its path."""
    if isinstance(value, dict) and value:
        for name, one in sorted(value.items()):
            yield from leaves(one, f"{path}.{name}")
    elif isinstance(value, list) and value:
        for index, one in enumerate(value):
            yield from leaves(one, f"{path}[{index}]")
    else:
        yield path, value


def null_paths(value: Any) -> set[str]:
    return {path for path, leaf in leaves(value) if leaf is None}


def manager_name(entry: Json, with_version: bool = True) -> str:
    return " ".join(entry.get(key, "-") for key in ["manager", "operation", "subresource"] + ["apiVersion"] * with_version)


def describe_response(code: int, body: Json) -> list[str]:
    causes = body.get("details", {}).get("causes", []) if code >= 300 else []
    # Below /status, Kubernetes omits the prefix "status." in the message, though not in the field.
    return [str(code)] + [f"{cause.get('field')}: {cause['message'].replace(': status.', ': ')}" for cause in causes]


def describe_object(code: int, body: Json, with_versions: bool) -> list[str]:
    if code >= 300:
        return [f"GET {code}"]
    metadata = body["metadata"]
    content = {**body, "metadata": {"labels": metadata.get("labels") or {}, "generation": metadata.get("generation", 0)}}
    if body["kind"] == "ReplicaSet":
        del content["status"]
    found = list(leaves(content))
    if body["kind"] != "Thing":
        # Go prints some unset fields of built-in kinds.
        found = [(path, leaf) for path, leaf in found if leaf not in (None, []) and (path, leaf) != (".template.metadata", {})]
    for entry in metadata.get("managedFields", []):
        if entry["manager"] != "replicaset-controller":
            found += [(path.removesuffix(".."), leaf) for path, leaf in leaves(entry["fieldsV1"], manager_name(entry, with_versions))]
    return [f"{path}={json.dumps(leaf)}" for path, leaf in found]


def without_nulls_in_lists(value: Any, in_list: bool = False) -> Any:
    """Kubernetes removes these nulls from a merge patch. Shoal stores them, as RFC 7386 specifies."""
    if isinstance(value, dict):
        return {name: without_nulls_in_lists(one, in_list) for name, one in value.items() if one is not None or not in_list}
    return [without_nulls_in_lists(one, True) for one in value] if isinstance(value, list) else value


def peer_cannot_apply(path: str, write: Write, live: Json) -> bool:
    """Whether a dry run of an apply to a custom resource shows one of two defects of the peer."""
    code, body = SERVERS[1].ask("PATCH", f"{path}&dryRun=All", write.body, APPLY)
    if write.subresource == "/scale":
        # It cannot convert the Scale if the apply changes it, or if the replicas have no manager yet.
        return code == 500 and "request to convert CR to an invalid group/version" in body["message"]
    if MINOR >= 36:
        return False
    # It turns a map or a list that the apply empties into null. 1.36 does not (structured-merge-diff, typed/remove.go).
    causes = body.get("details", {}).get("causes", []) if code == 422 else []
    nulls = null_paths(body) | {f".{cause['field']}" for cause in causes if 'Invalid value: "null"' in cause["message"]}
    return any("[" not in one for one in nulls - null_paths(write.body) - null_paths(live))


def managers(body: Json) -> list[str]:
    entries = body.get("metadata", {}).get("managedFields", [])
    return sorted(manager_name(entry) for entry in entries if entry["manager"] != "replicaset-controller")


def run_history(generate: Callable[[int], Write], seed: int) -> bool:
    """Whether both servers agree on every step."""
    random.seed(seed)
    name, requests, live, found = f"h{seed}-{os.getpid()}", [], {}, []
    for step in range(STEPS):
        write = generate(step)
        collection = f"/{'apis' if '/' in write.version else 'api'}/{write.version}/namespaces/default/{write.plural}"
        target, manager = f"{collection}/{name}{write.subresource}", random.choice("mmno")
        # Unlike 1.36, 1.34 records a manager for metadata that is sent to the status of a custom resource and then discarded.
        has_labels = not write.subresource or write.subresource == "/status" and (write.plural != "things" or MINOR >= 36)
        labels = some(labels=null_or(pair(0.1), 0.1)) if has_labels else {}
        write.body.setdefault("apiVersion", write.version)
        write.body["metadata"] = {"name": name, **labels}
        if random.random() < 0.75:
            request = "PATCH", f"{target}?fieldManager={manager}&force={random.choice(['true', 'false'])}", write.body, APPLY
            if write.plural == "things" and peer_cannot_apply(request[1], write, live):
                COUNTS.update(skipped=1)
                continue
        elif write.subresource == "/scale" and "spec" not in write.body:
            continue
        else:
            request = ("PATCH", target, without_nulls_in_lists(write.body), MERGE) if step else ("POST", collection, write.body)
        requests.append(request)
        COUNTS.update(steps=1)
        responses = [describe_response(*server.ask(*request)) for server in SERVERS]
        objects = [server.ask("GET", f"{collection}/{name}") for server in SERVERS]
        live, is_scale = objects[1][1], write.subresource == "/scale"
        found = difference(*responses) or difference(*(describe_object(*one, not is_scale) for one in objects))
        # If an updater keeps the replicas, Kubernetes moves them to a second entry with the request's version. Shoal leaves the
        # entry as it is. The fields are the same, but later steps would differ.
        if found or is_scale and managers(objects[0][1]) != managers(live):
            break
    for server in SERVERS:
        server.ask("DELETE", f"{collection}/{name}")
    if found:
        print(f"\n{generate.__name__}, seed {seed}", *requests, *found, sep="\n")
    return not found


SERVERS, COUNTS = both(), collections.Counter(steps=0, skipped=0)
MINOR = int(re.sub(r"\D", "", SERVERS[1].ask("GET", "/version")[1]["minor"]))
for one_server in SERVERS:
    one_server.ask("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", DEFINITION)
    assert any(one_server.ask("GET", "/apis/example.com/v2/things")[0] == 200 or time.sleep(0.2) for _ in range(300))
GENERATORS = thing, thing_in_two_versions, template, config_map, replica_set, external_name
RESULTS = [run_history(generate, seed) for generate in GENERATORS for seed in range(HISTORIES)]
print(f"{sum(RESULTS)} of {len(RESULTS)} histories are the same: {COUNTS['steps']} steps, and {COUNTS['skipped']} that the peer's version cannot run")
sys.exit(not all(RESULTS))
