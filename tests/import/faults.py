"""Imports that cannot go as planned. Each must name its cause and lose nothing."""

import contextlib
import json
import signal
import subprocess
from collections.abc import Callable, Iterator

import applications
from applications import describe_files
from import_lab.commands import (
    WAIT_SECONDS,
    Client,
    Json,
    eventually,
    issue_certificate,
    run,
)
from import_lab.objects import (
    binding,
    pod_spec,
    reader_role,
    resource,
    service,
    workload,
)
from import_lab.source import REMOVED_API, STORAGE, Source
from import_lab.target import Target, new_target
from moves import assert_mentions, assert_same, desired_state, pod_uids, shoal_import

FILES = ("--yes", "--namespace", "files")


@contextlib.contextmanager
def temporary(cluster: Client, *objects: Json) -> Iterator[None]:
    cluster.create(*objects)
    try:
        yield
    finally:
        cluster.kubectl("delete", "-f", "-", stdin="\n".join(map(json.dumps, objects)))


def mount_volume_disk(target: Target, size: str) -> None:
    (target.data / "volumes").mkdir()
    run(*target.machine, "mount", "-t", "tmpfs", "-o", f"size={size}", "volumes", target.data / "volumes")


def resize_volume_disk(target: Target, size: str) -> None:
    run(*target.machine, "mount", "-o", f"remount,size={size}", target.data / "volumes")


def copy_pods(source: Source) -> list[Json]:
    return source.get("pods", "-A", "-l", "shoal.dev/import-copy")["items"]


def check_permissions(source: Source, target: Target) -> None:
    kubeconfig, user = source.directory / "jane.yaml", {"kind": "User", "name": "jane"}
    source.write_kubeconfig(kubeconfig, *issue_certificate(source.directory, "jane", "/CN=jane", "DNS:jane"))
    for role, missing in (("view", ["secrets", "list"]), ("reader", ["patch", "pods/exec"])):
        with temporary(source, reader_role("reader"), binding("jane", role, user)):
            report = json.loads(shoal_import(target, *FILES, "-ojson", succeeds=False, kubeconfig=kubeconfig))
            assert_mentions(report["decisions"], *missing)


def check_objects(source: Source, target: Target) -> None:
    ours, theirs = (resource("v1", "ConfigMap", "default/taken", data={"owner": owner}) for owner in ("target", "source"))
    orphan = [service("widgets/orphan", {"app": "none"}, [{"port": 443}]), applications.webhook(source, "orphan", "files", ["secrets"])]
    outdated = resource(REMOVED_API, "ClusterTrustBundle", "outdated", spec={"trustBundle": source.ca.read_text()})
    with temporary(target, ours), temporary(source, theirs, outdated, *orphan):
        report = json.loads(shoal_import(target, "--yes", "-ojson", succeeds=False))
        assert_mentions(report["decisions"], "configmaps/default/taken", "widgets/orphan")
        assert_mentions([entry for entry in report["decisions"] + report["translated"] if "/outdated" in entry["object"]], "v1alpha1")
        shoal_import(target, "--dry-run", *(f"--skip={entry['object']}" for entry in report["decisions"]))


def refusals(source: Source, binary: str) -> None:
    with new_target(source, binary) as target:
        mount_volume_disk(target, "20G")
        target.start()
        before = [desired_state(cluster) | pod_uids(cluster) for cluster in (source, target)]
        assert_mentions(shoal_import(target, *FILES, f"--kubeconfig={source.kubeconfig}", succeeds=False), "is not a Shoal cluster")
        check_permissions(source, target)
        check_objects(source, target)
        resize_volume_disk(target, "16M")
        assert_mentions(shoal_import(target, *FILES, succeeds=False), "space")
        eventually("the removal of the copy pod", lambda: not copy_pods(source))
        for state, cluster in zip(before, (source, target), strict=True):
            assert_same(state, desired_state(cluster) | pod_uids(cluster))


def interrupt(target: Target, wait: Callable[[], object], fault: Callable[[subprocess.Popen], object]) -> str:
    """Pauses an import when `wait` returns, and injects the fault. Returns the output of the import, which must fail."""
    log = target.source.processes.logs / "interrupted.log"
    with log.open("w") as output:
        process = subprocess.Popen(target.import_command(*FILES), stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        wait()
        process.send_signal(signal.SIGSTOP)
        fault(process)
        process.send_signal(signal.SIGCONT)
        assert process.wait(WAIT_SECONDS) > 0, f"the import did not report a failure: {log.read_text()}"
    finally:
        process.kill()
    assert not target.get("deployments,pvc,pv", "-A")["items"], "a failed import wrote objects"
    return log.read_text()


def interruptions(source: Source, binary: str) -> None:
    state, files = desired_state(source), describe_files(source)
    late = next(STORAGE.glob("*_files_files")) / "late"

    def copying() -> None:
        eventually("the copy", lambda: run(*target.machine, "find", target.data / "volumes", "-name", "large"), 0.02)

    def stopping() -> None:
        source.wait_for_stop("files", "deployment/files")

    def fill_disk(_: object) -> None:
        resize_volume_disk(target, "64M")
        late.write_bytes(b"x" * (32 << 20))

    def check_files(cluster: Client) -> None:
        cluster.wait_for_rollout("files", "deployment/files")
        assert_same({"files": files}, {"files": eventually("the files", lambda: describe_files(cluster))})

    with new_target(source, binary) as target:
        mount_volume_disk(target, "20G")
        target.start()
        for wait, outcome in ((copying, "No workload was stopped"), (stopping, "may still be stopped")):
            output = interrupt(target, wait, lambda _: source.kill_component("kube-apiserver"))
            source.start()
            assert_mentions(output, outcome)
        shoal_import(target, *FILES, "--reverse")
        check_files(source)

        assert_mentions(interrupt(target, stopping, lambda process: process.send_signal(signal.SIGINT)), "started again")
        check_files(source)
        assert_mentions(interrupt(target, stopping, fill_disk).split("canceling")[-1], "space", "started again")
        late.unlink()
        check_files(source)

        resize_volume_disk(target, "20G")
        shoal_import(target, *FILES)
        check_files(target)
        assert not target.get("statefulsets", "-A")["items"], "--namespace imported another namespace"
        eventually("the site, which is in another namespace", lambda: applications.site(source))
        shoal_import(target, *FILES, "--reverse")
        applications.wait_for_pods(source)
        assert_same(state, desired_state(source))
        eventually("the removal of the copy pods", lambda: not copy_pods(source))


def overlap(source: Source, binary: str) -> None:
    labels = {"app": "page"}
    pod = pod_spec({"command": ["sh", "-c", "echo served >/tmp/index.html; httpd -h /tmp; trap exit TERM; sleep 86400 & wait"]})
    objects = [workload("Deployment", "default/page", labels, pod), service("default/page", labels, [{"port": 80}])]
    with new_target(source, binary) as target, temporary(source, *objects):
        target.flags += ["--set", "network.cluster_cidr=10.43.0.0/16"]
        target.start()
        assert_mentions(shoal_import(target, "--namespace", "default", "--dry-run"), "10.43.0.0/16 overlaps")
        shoal_import(target, "--namespace", "default", "--yes")
        assert not target.get("service/page")["spec"]["clusterIP"].startswith("10.43."), "a Service has an address of the pod range"
        request = ["exec", "daemonset/notes", "--", "sh", "-c", "wget -qO- http://$PAGE_SERVICE_HOST"]
        eventually("the Service", lambda: "served" in target.kubectl(*request))
        shoal_import(target, "--namespace", "default", "--reverse")
    applications.wait_for_pods(source)
