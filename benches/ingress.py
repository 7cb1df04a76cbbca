#!/usr/bin/env python3
"""Measure the Ingress proxy beside nginx, HAProxy and Traefik, and the cost of route changes.

    sudo benches/ingress.py BINARY [rates] [routes]

`rates`: each proxy has one core, keeps its connections alive and sets forwarding headers; wrk and the endpoint, an nginx,
share another core. The figure is requests per CPU second of the proxy's process. The proxies take turns, ratios are taken
within each round, and the table shows medians. TRAEFIK names that program; by default micromamba installs conda-forge's.

`routes`: the time from sending a new Ingress to its first response, the memory of 5,000 Ingresses, and the failed
requests of wrk during 1,000 changes.
"""

import asyncio
import base64
import contextlib
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import devices
import sampling
from request_path import Connection, Node, compact

ADDRESS = "192.0.2.1"
INGRESSES = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
# The HTTP port of each proxy. Its HTTPS port is 363 higher.
PORTS = {"nginx": 8080, "HAProxy": 7080, "Traefik": 5080, "Shoal": 80}
ROUNDS = 5
ROUTES = 5000
CHANGES = 1000
SAMPLES = 30

NGINX = "daemon off; master_process off; pid {pid}; error_log stderr; events {{}} http {{ access_log off; {http} }}"
KEEP_ALIVE = "keepalive_requests 10000000;"
NGINX_PROXY = f"""{KEEP_ALIVE} upstream web {{ server {ADDRESS}:9000; keepalive 64; {KEEP_ALIVE} }}
server {{ listen 8080; listen 8443 ssl; ssl_protocols TLSv1.3; ssl_certificate tls.crt; ssl_certificate_key tls.crt.key;
  location / {{ proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $host;
    proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-Scheme $scheme; proxy_set_header X-Forwarded-Port $server_port; }} }}"""
HAPROXY = f"""global\n nbthread 1\n maxconn 256
listen web\n mode http\n option forwardfor\n bind :7080\n bind :7443 ssl crt tls.crt
 timeout connect 2s\n timeout client 1m\n timeout server 1m\n server web {ADDRESS}:9000
"""
TRAEFIK = f"""tls: {{certificates: [{{certFile: tls.crt, keyFile: tls.crt.key}}]}}
http:
  services: {{web: {{loadBalancer: {{servers: [{{url: "http://{ADDRESS}:9000"}}]}}}}}}
  routers:
    plain: {{rule: "PathPrefix(`/`)", service: web}}
    secure: {{rule: "PathPrefix(`/`)", service: web, tls: {{}}}}
"""


def pinned(nth_core: int) -> list[str]:
    cores = sorted(os.sched_getaffinity(0))
    return ["taskset", "--cpu-list", str(cores[nth_core % len(cores)])]


@contextlib.contextmanager
def peer(directory: Path, nth_core: int, config: tuple[str, str], *command: str) -> Iterator[int]:
    (directory / config[0]).write_text(config[1])
    with subprocess.Popen([*pinned(nth_core), *command], cwd=directory, stdout=subprocess.DEVNULL) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def nginx(directory: Path, nth_core: int, name: str, http: str) -> contextlib.AbstractContextManager[int]:
    config = NGINX.format(pid=directory / f"{name}.pid", http=http)
    return peer(directory, nth_core, (name, config), "nginx", "-c", str(directory / name))


def find_traefik() -> str:
    if program := os.environ.get("TRAEFIK") or shutil.which("traefik"):
        return program
    prefix = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve() / "tools" / "traefik"
    if not prefix.exists():
        subprocess.run(["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", "traefik"], check=True)
    return str(prefix / "bin" / "traefik")


def edge_pid() -> int:
    listening = subprocess.check_output(["ss", "-Hltnp", "sport", "=", ":80"], text=True)
    return int(re.findall(r"pid=(\d+)", listening)[0])


def cpu_seconds(pid: int) -> float:
    return time.clock_gettime((~pid << 3) | 2)


def anonymous_megabytes(pid: int) -> float:
    return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1e3


def wrk_counts(report: str) -> tuple[int, int]:
    """All requests, and the failed ones."""
    failures = re.findall(r"(?:connect|read|write|timeout|3xx responses:) (\d+)", report)
    return int(re.findall(r"(\d+) requests in", report)[0]), sum(map(int, failures))


def rate(pid: int, url: str) -> float:
    before = cpu_seconds(pid)
    requests, failed = wrk_counts(subprocess.check_output([*pinned(1), "wrk", "-t1", "-c32", "-d2s", url], text=True))
    if failed:
        raise RuntimeError(f"{failed} of {requests} requests to {url} failed")
    return requests / (cpu_seconds(pid) - before)


def compare_rates(directory: Path, edge: int, traefik: str) -> None:
    flags = ["--entrypoints.a.address=:5080", "--entrypoints.b.address=:5443", "--providers.file.filename=routes.yaml"]
    with (
        nginx(directory, 0, "nginx", NGINX_PROXY) as nginx_pid,
        peer(directory, 0, ("haproxy", HAPROXY), "haproxy", "-f", "haproxy") as haproxy_pid,
        peer(directory, 0, ("routes.yaml", TRAEFIK), traefik, "--global.checknewversion=false", *flags) as traefik_pid,
    ):
        pids = {"nginx": nginx_pid, "HAProxy": haproxy_pid, "Traefik": traefik_pid, "Shoal": edge}
        for scheme, offset in [("http", 0), ("https", 363)]:
            urls = {name: f"{scheme}://127.0.0.1:{port + offset}/" for name, port in PORTS.items()}
            for url in urls.values():
                subprocess.run(["curl", "-skfo/dev/null", "--noproxy", "*", "--retry", "5", "--retry-all-errors", url], check=True)
            rounds = [{name: rate(pids[name], url) for name, url in urls.items()} for _ in range(ROUNDS)]
            for name in PORTS:
                ratios = sorted(one["Shoal"] / one[name] for one in rounds)
                median = statistics.median(one[name] for one in rounds)
                spread = f"{statistics.median(ratios):.2f} x ({ratios[0]:.2f} to {ratios[-1]:.2f})"
                print(f"{scheme:<6}{name:<8}{median:>9.0f} requests per CPU second; Shoal: {spread}", flush=True)


def ingress(name: str, *more_hosts: str) -> devices.Object:
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}
    rules = [{"host": host, "http": {"paths": [path]}} for host in (f"{name}.test", *more_hosts)]
    return {"metadata": {"name": name}, "spec": {"rules": rules}}


async def wait_for_host(host: str, status: bytes) -> None:
    async with asyncio.timeout(120):
        while True:
            with contextlib.suppress(ConnectionRefusedError):
                reader, writer = await asyncio.open_connection("127.0.0.1", 80)
                writer.write(f"GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n".encode())
                response = await reader.read()
                writer.close()
                if response.startswith(b"HTTP/1.1 " + status):
                    return
            await asyncio.sleep(0.001)


async def new_route_milliseconds(node: Node, api: Connection, prefix: str) -> str:
    times = []
    for nth in range(SAMPLES):
        await node.settled_cpu()
        start = time.monotonic()
        await api.expect(201, "POST", INGRESSES, compact(ingress(f"{prefix}-{nth}")))
        await wait_for_host(f"{prefix}-{nth}.test", b"200")
        times.append((time.monotonic() - start) * 1e3)
    return f"{statistics.median(times):.1f} ms ({min(times):.1f} to {max(times):.1f})"


async def failures_during_changes(api: Connection) -> str:
    command = ["wrk", "-t1", "-c8", "-d10m", "--timeout", "10s", "-H", "Host: stable.test", "http://127.0.0.1/"]
    await api.expect(201, "POST", INGRESSES, compact(ingress("stable")))
    await wait_for_host("stable.test", b"200")
    load = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    try:
        for _ in range(CHANGES // 2):
            # The changing route shares the host of the load.
            await api.expect(201, "POST", INGRESSES, compact(ingress("changing", "stable.test")))
            await wait_for_host("changing.test", b"200")
            await api.expect(200, "DELETE", f"{INGRESSES}/changing")
            await wait_for_host("changing.test", b"404")
    finally:
        load.send_signal(signal.SIGINT)
    requests, failed = wrk_counts((await load.communicate())[0].decode())
    return f"{failed} of {requests}"


async def measure_routes(node: Node, api: Connection, edge: int) -> None:
    await api.expect(200, "PUT", f"{INGRESSES}/web", compact(ingress("web")))
    await wait_for_host("other.test", b"404")
    print("a new route responds after", await new_route_milliseconds(node, api, "few"), flush=True)
    print(f"failed requests during {CHANGES} changes:", await failures_during_changes(api), flush=True)
    before = [anonymous_megabytes(pid) for pid in (edge, node.pid)]
    await devices.create_all(node, INGRESSES, [ingress(f"route-{nth}") for nth in range(ROUTES)])
    await wait_for_host(f"route-{ROUTES - 1}.test", b"200")
    await node.settled_cpu()
    for name, pid, megabytes in zip(("edge", "node"), (edge, node.pid), before):
        print(f"{ROUTES} routes add {anonymous_megabytes(pid) - megabytes:.1f} MB to the {name} process", flush=True)
    print(f"among {ROUTES}, a new route responds after", await new_route_milliseconds(node, await node.connect(), "many"))


async def publish_endpoint(api: Connection, directory: Path) -> None:
    """Routes every host to the endpoint, over HTTP and HTTPS."""
    files = {"tls.crt": "tls.crt", "tls.key": "tls.crt.key"}
    data = {key: base64.b64encode((directory / name).read_bytes()).decode() for key, name in files.items()}
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    endpoints = {"addressType": "IPv4", "endpoints": [{"addresses": [ADDRESS]}], "ports": [{"port": 9000}]}
    objects: list[tuple[str, devices.Object]] = [
        ("/api/v1/namespaces/default/secrets", {"type": "kubernetes.io/tls", "data": data}),
        ("/api/v1/namespaces/default/services", {"spec": {"ports": [{"port": 80}]}}),
        ("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints),
        (INGRESSES, {"spec": {"tls": [{"secretName": "web"}], "defaultBackend": backend}}),
    ]
    for path, fields in objects:
        metadata = {"name": "web", "labels": {"kubernetes.io/service-name": "web"}}
        await api.expect(201, "POST", path, compact({"metadata": metadata, **fields}))
    await wait_for_host("web.test", b"200")


def endpoint(directory: Path) -> contextlib.AbstractContextManager[int]:
    """Creates the certificate of the proxies, and runs the server behind them."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "tls.crt.key"]
    command = ["openssl", "req", "-x509", *key, "-subj", "/CN=bench.test", "-out", "tls.crt"]
    subprocess.run(command, cwd=directory, check=True, stderr=subprocess.DEVNULL)
    return nginx(directory, 1, "endpoint", f"{KEEP_ALIVE} server {{ listen 9000; return 200 served; }}")


async def measure(binary: str, data: Path, traefik: str | None) -> None:
    """Compares the rates if `traefik` is given, and otherwise measures the routes."""
    cores = os.sched_getaffinity(0)
    # The edge process starts one thread for each core that it inherits.
    os.sched_setaffinity(0, sorted(cores)[:1] if traefik else cores)
    async with sampling.running(binary, data, has_history=True) as (node, api):
        os.sched_setaffinity(0, cores)
        await publish_endpoint(api, data.parent)
        edge = edge_pid()
        if traefik:
            compare_rates(data.parent, edge, traefik)
        else:
            await measure_routes(node, api, edge)


def main(binary: str, parts: list[str]) -> None:
    traefik = find_traefik() if "rates" in parts else None
    sampling.isolate_network()
    for part in parts:
        with sampling.data_directory(binary) as data, endpoint(data.parent):
            asyncio.run(measure(binary, data, traefik if part == "rates" else None))


if __name__ == "__main__":
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= {"rates", "routes"}:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2:] or ["rates", "routes"])
