"""Imports of the whole source, to another machine and to the same one, and the way back."""

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path

import applications
from applications import (
    APPLICATION_IMAGES,
    HERE,
    describe_files,
    placing_orders,
    running_pods,
    site,
    wait_until_serving,
)
from import_lab.commands import COMMAND_SECONDS, Client, Json, eventually, run
from import_lab.objects import pod_spec, resource
from import_lab.source import CONFIGURATION, STORAGE, Source
from import_lab.target import Target, new_target

KINDS = "namespaces,deployments,statefulsets,daemonsets,cronjobs,services,secrets,configmaps,pvc,pv,crds,validatingwebhookconfigurations"
# These keep their UID, owners, data, address and binding.
PRESERVED = {
    "shop": ["statefulset/db", "deployment/web", "service/web", "service/db", "pvc/data-db-0", "job/migrate", "cronjob/tick", "secret/db"],
    "widgets": ["widget/first", "secret/first", "deployment/first", "serviceaccount/robot"],
}


def shoal_import(target: Target, *flags: str, succeeds: bool = True, kubeconfig: Path | None = None) -> str:
    """Returns stdout, followed by stderr unless the output is JSON."""
    command = target.import_command(*flags, kubeconfig=kubeconfig)
    result = subprocess.run(command, input="", capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    output = result.stdout + result.stderr
    with (target.source.processes.logs / "commands.log").open("a") as log:
        log.write(f"$ shoal import {' '.join(flags)}\n{output}\n")
    assert result.returncode in ((0,) if succeeds else (1, 2)), f"import {flags} exited with {result.returncode}:\n{output[-4000:]}"
    assert "not-for-reports" not in output, "the output has a password"
    return result.stdout if "-ojson" in flags else output


def assert_mentions(text: object, *words: str) -> None:
    missing = [word for word in words if word not in str(text)]
    assert not missing, f"{missing} not in: {text}"


def desired_state(cluster: Client) -> Json:
    state = {}
    for item in cluster.get(KINDS, "-A")["items"]:
        metadata = item["metadata"]
        key = f"{item['kind']}/{metadata.get('namespace', '')}/{metadata['name']}"
        state[key] = [metadata["uid"], metadata.get("deletionTimestamp"), *(item.get(field) for field in ("spec", "data", "webhooks"))]
    return state


def assert_same(before: Json, after: Json) -> None:
    changes = {key: (before.get(key), after.get(key)) for key in before | after if before.get(key) != after.get(key)}
    assert not changes, f"changed: {sorted(changes)}\n{str(changes)[:3000]}"


def pod_uids(cluster: Client) -> Json:
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in cluster.get("pods", "-A", "-l", "!job-name")["items"]}


def identities(cluster: Client) -> Json:
    return {
        f"{item['kind']}/{item['metadata']['name']}": [
            *(item["metadata"].get(field) for field in ("uid", "ownerReferences")),
            *(item.get("spec", {}).get(field) for field in ("clusterIP", "volumeName", "persistentVolumeClaimRetentionPolicy")),
            item.get("data"),
        ]
        for namespace, names in PRESERVED.items()
        for item in cluster.get("-n", namespace, *names)["items"]
    }


@dataclass
class Move:
    """A finished import, and the state of the source before it."""

    state: Json
    identities: Json
    files: str
    orders: set[str]
    reverse_command: str

    def check_data(self, cluster: Client) -> None:
        rows = wait_until_serving(cluster)
        assert self.orders <= set(rows["order"]), f"lost rows: {self.orders - set(rows['order'])}"
        assert len(rows["migration"]) == 1, "the finished Job ran again"
        assert_same({"files": self.files}, {"files": describe_files(cluster)})
        journal = cluster.kubectl("exec", "-n", "widgets", "first", "--", "cat", "/data/journal")
        assert journal.endswith("started\nstopped\nstarted\n"), f"the last write of the operator's pod is missing: {journal}"
        assert_same(self.identities, identities(cluster))

    def reverse(self, source: Source, target: Target) -> None:
        run(*target.machine, "sh", "-c", f'shoal() {{ "$0" "$@"; }}; {self.reverse_command}', target.binary)
        self.check_data(source)
        assert_same(self.state, desired_state(source))


def move(source: Source, target: Target, *flags: str) -> Move:
    state, preserved, files = desired_state(source), identities(source), describe_files(source)
    with placing_orders(source) as orders:
        output = shoal_import(target, "--yes", *flags)
    commands = [line for line in output.splitlines() if line.strip().startswith("shoal import") and "--reverse" in line]
    assert commands, f"no reverse command in: {output}"
    assert not running_pods(source), f"the source still runs pods in {running_pods(source)}"
    assert source.get("-n", "shop", "cronjob/tick")["spec"]["suspend"], "the source's CronJob is not suspended"
    assert_same(*({key: value[:2] for key, value in objects.items()} for objects in (state, desired_state(source))))
    print(f"{len(orders)} acknowledged rows")
    return Move(state, preserved, files, orders, commands[0])


def check_dry_run(source: Source, target: Target) -> None:
    before = [desired_state(cluster) | pod_uids(cluster) for cluster in (source, target)]
    report = json.loads(shoal_import(target, "--dry-run", "-ojson"))
    assert report["imported"]["statefulsets.apps"] == 1, report["imported"]
    assert_mentions(report["translated"], "local-path", "coredns-custom", "ingressroutes.traefik.io", "helm upgrade notes")
    assert_mentions(report["leftOut"], "deployments.apps/kube-system/coredns", "deployments.apps/kube-system/traefik", "svclb-traefik")
    assert_mentions(shoal_import(target, succeeds=False), "--yes")
    for state, cluster in zip(before, (source, target), strict=True):
        assert_same(state, desired_state(cluster) | pod_uids(cluster))


def check_applications(source: Source, target: Target) -> None:
    assert not target.kubectl("get", "deployments,daemonsets,jobs", "-n", "kube-system", "-o", "name"), "parts of k3s were imported"
    applications.check_routes(source, "compare", target)
    for name, address in (("printer.office.test", "192.0.2.77"), (target.name, target.address)):
        lookup = f"import socket; print(socket.gethostbyname('{name}'))"
        assert_mentions(target.kubectl("exec", "-n", "shop", "deployment/web", "--", "python3", "-c", lookup), address)
    token = target.get("-n", "widgets", "secret/robot")["data"]["token"]
    assert token != source.get("-n", "widgets", "secret/robot")["data"]["token"], "the token Secret has the source's token"
    try:
        target.create(applications.widget("rejected", invalid="true"))
        raise AssertionError("the webhook was not called")
    except RuntimeError as error:
        assert_mentions(error, "checked by the operator")
    target.create(applications.widget("second"))
    eventually("the operator", lambda: target.get("-n", "widgets", "secret/second"))
    target.helm("upgrade", "notes", source.directory / "charts/notes", "-n", "default")
    target.helm("upgrade", "shop", HERE / "shop", "-n", "shop", "--set", "greeting=upgraded,replicas=1")
    eventually("the upgraded site", lambda: site(target)["greeting"] == "upgraded")
    target.wait_for_rollout("shop", "deployment/web")


def another_machine(source: Source, binary: str) -> None:
    with new_target(source, binary) as target:
        target.start(*APPLICATION_IMAGES)
        check_dry_run(source, target)
        moved = move(source, target)
        moved.check_data(target)
        ticks = len(site(target).get("tick", []))
        check_applications(source, target)

        new_order, state = site(target, "POST")["id"], desired_state(target)
        shoal_import(target, "--yes")
        assert_same(state, desired_state(target))

        moved.reverse(source, target)
        # Both copies of the volume have changed now.
        assert_mentions(shoal_import(target, "--yes", succeeds=False), "--overwrite-volumes")
        eventually("the CronJob", lambda: len(site(target).get("tick", [])) > ticks)
        rows = site(target)
        assert new_order in rows["order"], "a repeated import replaced newer data"
        assert len(rows["migration"]) == 1, "the finished Job ran again"


def keep_traefik(source: Source, binary: str) -> None:
    with new_target(source, binary) as target:
        target.flags += ["--set", "ingress.enabled=false"]
        target.start(*APPLICATION_IMAGES)
        moved = move(source, target, "--keep-traefik")
        target.wait_for_rollout("kube-system", "deployment/traefik")
        moved.check_data(target)
        applications.check_routes(source, "compare", target)
        moved.reverse(source, target)


def same_machine(source: Source, binary: str) -> None:
    with new_target(source, binary, is_same_machine=True) as target:
        target.start(*APPLICATION_IMAGES)
        moved = move(source, target)
        assert_mentions(run("filefrag", "-v", *STORAGE.glob("*_files_files/large")), "shared")
        assert Path("/etc/shoal/registries.yaml").read_text() == (CONFIGURATION / "registries.yaml").read_text()
        # Until then, the source's packet filter rules send the ports 80 and 443 to Traefik.
        source.kill_all()
        moved.check_data(target)
        target.create(resource("v1", "Pod", "default/mirrored", spec=pod_spec({"image": applications.MIRRORED_IMAGE})))
        target.kubectl("wait", "pod/mirrored", "--for=condition=Ready", "--timeout=120s")
        # This write must not reach the original.
        target.kubectl("exec", "-n", "files", "deployment/files", "--", "sh", "-c", "echo changed >>/data/large")
        target.stop()
        source.start()
        moved.reverse(source, target)
