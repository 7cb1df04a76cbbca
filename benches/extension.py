#!/usr/bin/env python3
"""Measure the CPU time of a create with webhooks, CEL rules and audit.

    benches/extension.py SHOAL KUBE_APISERVER ETCD GATEWAY_API_DIRECTORY

The figure of kube-apiserver leaves out etcd, while that of Shoal includes the store, the controllers
and the default audit log. The directory is that of the Go module sigs.k8s.io/gateway-api. Shoal is
then measured with and without its default audit policy. Ratios are taken within each round; the
tables show medians. BENCH_ROUNDS (5) changes their number. The exit code is 1 if a target is missed.
"""

import asyncio
import base64
import contextlib
import json
import os
import re
import ssl
import statistics
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from request_path import (
    CONNECTIONS,
    CRDS,
    PODS,
    Connection,
    Node,
    compact,
    free_port,
    running,
)

ROUTES = "/apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes"
WEBHOOKS = "/apis/admissionregistration.k8s.io/v1"
ROUNDS = int(os.environ.get("BENCH_ROUNDS", "5"))
# The highest ratios of CPU time: to kube-apiserver, and to Shoal without audit.
PEER_TARGET = 0.2
AUDIT_TARGET = 1.05
NO_AUDIT = {"SHOAL_AUDIT_LOG_PATH": ""}
PATCH = compact([{"op": "add", "path": "/metadata/labels/injected", "value": "true"}])


def certificate(directory: Path) -> tuple[Path, Path, Path]:
    """A CA, and a certificate and key that serve loopback and authenticate an administrator."""
    ca, ca_key, leaf, key = (directory / name for name in ("ca.crt", "ca.key", "tls.crt", "tls.key"))
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    subprocess.run([*request, "-subj", "/CN=ca", "-keyout", ca_key, "-out", ca], check=True, capture_output=True)
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    signed = ["-subj", "/O=system:masters/CN=bench", "-CA", str(ca), "-CAkey", str(ca_key), *extensions]
    subprocess.run([*request, *signed, "-keyout", key, "-out", leaf], check=True, capture_output=True)
    return ca, leaf, key


@contextlib.asynccontextmanager
async def kube_apiserver(binary: str, etcd: str) -> AsyncIterator[Node]:
    with tempfile.TemporaryDirectory() as directory:
        ca, leaf, key = certificate(Path(directory))
        port, store, peers = free_port(), f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
        commands = [
            (
                f"{etcd} --data-dir {directory}/etcd --listen-client-urls {store} --advertise-client-urls {store}"
                f" --listen-peer-urls {peers}"
            ),
            (
                f"{binary} --etcd-servers {store} --bind-address 127.0.0.1 --secure-port {port} --client-ca-file {ca}"
                f" --tls-cert-file {leaf} --tls-private-key-file {key} --advertise-address 127.0.0.1"
                f" --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/16 --authorization-mode RBAC"
                f" --service-account-key-file {leaf} --service-account-signing-key-file {key}"
                " --service-account-issuer https://peer.invalid"
            ),
        ]
        quiet = subprocess.DEVNULL
        processes = [await asyncio.create_subprocess_exec(*one.split(), stdout=quiet, stderr=quiet) for one in commands]
        try:
            tls = ssl.create_default_context(cafile=ca)
            tls.load_cert_chain(leaf, key)
            node = Node(processes[1].pid, port, tls, (ca, leaf, key))
            async with asyncio.timeout(120):
                while True:
                    await asyncio.sleep(0.2)
                    with contextlib.suppress(OSError):
                        connection = await node.connect()
                        break
            await connection.wait_for("/api/v1/namespaces/default", b"")
            accounts = "/api/v1/namespaces/default/serviceaccounts"
            await connection.expect(201, "POST", accounts, compact({"metadata": {"name": "default"}}))
            yield node
        finally:
            for process in processes:
                process.kill()
                await process.wait()


async def serve_webhook(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Allows everything, and adds a label at /mutating."""
    with contextlib.suppress(asyncio.IncompleteReadError, OSError, asyncio.CancelledError):
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"content-length: (\d+)", head, re.IGNORECASE)
            review = json.loads(await reader.readexactly(int(length[1]) if length else 0))
            response = {"uid": review.pop("request")["uid"], "allowed": True}
            if head.startswith(b"POST /mutating"):
                response |= {"patchType": "JSONPatch", "patch": base64.b64encode(PATCH.encode()).decode()}
            body = compact(review | {"response": response})
            head_out = f"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {len(body)}"
            writer.write(f"{head_out}\r\n\r\n{body}".encode())


def pod() -> str:
    """A pod of about 5.6 KB that no node takes."""
    env = [{"name": f"SETTING_NUMBER_{i}", "value": f"a value of the usual length, number {i}"} for i in range(50)]
    spec = {"nodeSelector": {"bench": "nowhere"}, "containers": [{"name": "c", "image": "i", "env": env}]}
    return compact({"metadata": {"name": "OBJECT", "labels": {"app": "bench"}}, "spec": spec})


def route() -> str:
    """An HTTPRoute with three rules, each with a match, a filter and two backends."""
    rules = [
        {
            "matches": [{"path": {"type": "PathPrefix", "value": path}, "headers": [{"name": "env", "value": "a"}]}],
            "filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": ["cookie"]}}],
            "backendRefs": [{"name": name, "port": 8080} for name in ("stable", "canary")],
        }
        for path in ("/", "/api", "/static")
    ]
    spec = {"parentRefs": [{"name": "edge"}], "hostnames": ["shop.example.com"], "rules": rules}
    kind = {"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute"}
    return compact(kind | {"metadata": {"name": "OBJECT"}, "spec": spec})


async def cpu_per_create(node: Node, path: str, body: str, count: int) -> float:
    """Microseconds, after a warm-up of a tenth as many creates."""
    connections = [await node.connect() for _ in range(CONNECTIONS)]

    async def create(connection: Connection, indexes: range) -> None:
        for index in indexes:
            await connection.expect(201, "POST", path, body.replace("OBJECT", f"object-{index}"))

    async def run(first: int, end: int) -> None:
        await asyncio.gather(*(create(one, range(first + at, end, CONNECTIONS)) for at, one in enumerate(connections)))

    await run(count, count + count // 10)
    start = node.cpu()
    await run(0, count)
    return (node.cpu() - start) * 1e6 / count


async def with_webhooks(node: Node) -> float:
    with tempfile.TemporaryDirectory() as directory:
        ca, leaf, key = certificate(Path(directory))
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(leaf, key)
        bundle = base64.b64encode(ca.read_bytes()).decode()
    port = free_port()
    server = await asyncio.start_server(serve_webhook, "127.0.0.1", port, ssl=tls)
    connection = await node.connect()
    for kind in ("mutating", "validating"):
        webhook = {
            "name": f"{kind}.bench.example.com",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": {"url": f"https://127.0.0.1:{port}/{kind}", "caBundle": bundle},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}],
        }
        configuration = compact({"metadata": {"name": "bench"}, "webhooks": [webhook]})
        await connection.expect(201, "POST", f"{WEBHOOKS}/{kind}webhookconfigurations", configuration)
    await node.settled_cpu()
    cost = await cpu_per_create(node, PODS, pod(), 1600)
    if b'"injected"' not in await connection.expect(200, "GET", f"{PODS}/object-0"):
        raise RuntimeError("the mutating webhook was not called")
    server.close()
    return cost


async def with_rules(node: Node, gateway_api: Path) -> float:
    connection = await node.connect()
    definition = (gateway_api / "config/crd/standard/gateway.networking.k8s.io_httproutes.yaml").read_text()
    code, answer = await connection.send("POST", CRDS, definition.encode("ascii", "replace").decode(), "yaml")
    if code != 201:
        raise RuntimeError(f"the CRD was refused: {answer[:300]!r}")
    await connection.wait_for(ROUTES, b"items")
    await connection.expect(422, "POST", ROUTES, route().replace("OBJECT", "invalid").replace('"/api"', '"/a/../b"'))
    await node.settled_cpu()
    return await cpu_per_create(node, ROUTES, route(), 1600)


def show(name: str, pairs: list[tuple[float, float]]) -> float:
    """Prints a row, and returns its median ratio."""
    base, measured = (statistics.median(pair[side] for pair in pairs) for side in (0, 1))
    ratios = [pair[1] / pair[0] for pair in pairs]
    ratio = f"{statistics.median(ratios):>8.2f}  {min(ratios):.2f} to {max(ratios):.2f}"
    print(f"{name:<44} {base:>10.1f} {measured:>10.1f} {ratio}", flush=True)
    return statistics.median(ratios)


async def peer(shoal: str, apiserver: str, etcd: str, gateway_api: str) -> bool:
    webhooks, rules = [], []
    for _ in range(ROUNDS):
        async with kube_apiserver(apiserver, etcd) as node:
            theirs = await with_webhooks(node), await with_rules(node, Path(gateway_api))
        async with running(shoal) as node:
            webhooks.append((theirs[0], await with_webhooks(node)))
            rules.append((theirs[1], await with_rules(node, Path(gateway_api))))
    print(f"{'CPU per create, us':<44} {'peer':>10} {'Shoal':>10} {'ratio':>8}  range")
    return max(show("pod, two webhooks", webhooks), show("HTTPRoute", rules)) <= PEER_TARGET


async def audit(shoal: str) -> bool:
    async def measure(settings: dict[str, str]) -> float:
        async with running(shoal, settings) as node:
            await node.settled_cpu()
            return await cpu_per_create(node, PODS, pod(), 4800)

    rounds = [(await measure(NO_AUDIT), await measure({})) for _ in range(ROUNDS)]
    print(f"{'CPU per create, us':<44} {'no audit':>10} {'default':>10} {'ratio':>8}  range")
    return show("pod", rounds) <= AUDIT_TARGET


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    sys.exit(not all([asyncio.run(peer(*sys.argv[1:])), asyncio.run(audit(sys.argv[1]))]))
