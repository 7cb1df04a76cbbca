#!/usr/bin/env python3
"""Measure the Ingress proxy beside nginx, HAProxy and Traefik, and the cost of route changes.

    sudo benches/ingress.py BINARY [rates] [idle] [routes]

`rates`: small requests, downloads of 10 MB, and new TLS connections with a full handshake and one request. Each proxy has
one core, keeps its connections alive and sets forwarding headers; the client and the endpoint, an nginx, share another
core. The figures are per CPU second of the proxy's process. The proxies take turns, ratios are taken within each round,
and the table shows medians. TRAEFIK names that program; by default micromamba installs conda-forge's.

`idle`: the anonymous memory of a new process without connections, and with 10,000 open ones (2,000 for HTTPS) after one
request on each.

`routes`: the time from sending a new Ingress to its first response, the memory of 5,000 Ingresses, and the failed
requests of wrk during 1,000 changes.
"""

import asyncio
import base64
import contextlib
import os
import re
import resource
import select
import shutil
import signal
import socket
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import devices
import sampling
from request_path import Connection, Node, compact

ADDRESS = "192.0.2.1"
INGRESSES = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
# The HTTP port of each proxy.
PORTS = {"nginx": 8080, "HAProxy": 7080, "Traefik": 5080, "Shoal": 80}
PORT_OFFSETS = {"http": 0, "https": 363}
# The measurements of each part. Each starts new processes, because an allocator retains freed memory.
PARTS = {"rates": ["rates"], "idle": ["idle http", "idle https"], "routes": ["routes"]}
ROUNDS = 5
DOWNLOAD_BYTES = 10_000_000
HANDSHAKES = 300
# All must be open before the first reaches an idle timeout, and TLS handshakes are slow.
IDLE_CONNECTIONS = {"http": 10_000, "https": 2000}
ROUTES = 5000
CHANGES = 1000
SAMPLES = 30

NGINX = """daemon off; master_process off; pid {pid}; error_log stderr; events {{ worker_connections 12000; }}
http {{ access_log off; {http} }}"""
KEEP_ALIVE = "keepalive_requests 10000000;"
NGINX_PROXY = f"""{KEEP_ALIVE} upstream web {{ server {ADDRESS}:9000; keepalive 64; {KEEP_ALIVE} }}
server {{ listen 8080; listen 8443 ssl; ssl_protocols TLSv1.3; ssl_certificate tls.crt; ssl_certificate_key tls.crt.key;
  location / {{ proxy_pass http://web; }}
  location /large {{ proxy_pass http://web; proxy_buffering off; proxy_buffer_size 64k; proxy_buffers 4 64k; }}
  proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $host;
  proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
  proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Proto $scheme;
  proxy_set_header X-Forwarded-Scheme $scheme; proxy_set_header X-Forwarded-Port $server_port; }}"""
# HAProxy asks for two descriptors per connection, of which an idle one uses one.
HAPROXY = f"""global\n nbthread 1\n maxconn 12000\n maxpipes 64\n no strict-limits
listen web\n mode http\n option forwardfor\n option splice-response\n bind :7080\n bind :7443 ssl crt tls.crt
 timeout connect 2s\n timeout client 1m\n timeout server 1m\n server web {ADDRESS}:9000
"""
TRAEFIK = f"""tls: {{certificates: [{{certFile: tls.crt, keyFile: tls.crt.key}}]}}
http:
  services: {{web: {{loadBalancer: {{servers: [{{url: "http://{ADDRESS}:9000"}}]}}}}}}
  routers:
    plain: {{rule: "PathPrefix(`/`)", service: web}}
    secure: {{rule: "PathPrefix(`/`)", service: web, tls: {{}}}}
"""


def core(nth: int) -> int:
    cores = sorted(os.sched_getaffinity(0))
    return cores[nth % len(cores)]


def pinned(nth_core: int) -> list[str]:
    return ["taskset", "--cpu-list", str(core(nth_core))]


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


def wrk(*arguments: str) -> str:
    report = subprocess.check_output([*pinned(1), "wrk", "-t1", *arguments], text=True)
    if wrk_counts(report)[1]:
        raise RuntimeError(f"requests failed:\n{report}")
    return report


def send_requests(scheme: str, port: int) -> float:
    return wrk_counts(wrk("-c32", "-d2s", f"{scheme}://127.0.0.1:{port}/"))[0]


def download_megabytes(scheme: str, port: int) -> float:
    amount, unit = re.findall(r"([\d.]+)([MG])B read", wrk("-c4", "-d1s", f"{scheme}://127.0.0.1:{port}/large"))[0]
    return float(amount) * {"M": 1 << 20, "G": 1 << 30}[unit] / 1e6


@contextlib.contextmanager
def connections(scheme: str, port: int, count: int) -> Iterator[list[socket.socket]]:
    """Open connections that have each had one response. Unlike wrk, this never resumes a TLS session."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE

    def connect(nth: int) -> socket.socket:
        # Shoal limits the connections of one client address.
        stream = socket.create_connection(("127.0.0.1", port), 10, (f"127.0.1.{1 + nth % 250}", 0))
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if scheme == "https":
            stream = tls.wrap_socket(stream, server_hostname="bench.test")
        stream.sendall(b"GET / HTTP/1.1\r\nhost: bench.test\r\n\r\n")
        response = b""
        while not response.endswith(b"served"):
            if not (received := stream.recv(4096)):
                raise RuntimeError(f"unexpected response from port {port}: {response!r}")
            response += received
        return stream

    with ThreadPoolExecutor(8, initializer=os.sched_setaffinity, initargs=(0, [core(1)])) as threads:
        streams = list(threads.map(connect, range(count)))
    yield streams
    for stream in streams:
        stream.close()


def open_connections(scheme: str, port: int) -> float:
    with connections(scheme, port, HANDSHAKES):
        return HANDSHAKES


@contextlib.contextmanager
def proxies(directory: Path, edge: int, traefik: str) -> Iterator[dict[str, int]]:
    """Starts the other proxies, and yields the process IDs of all once they respond."""
    flags = ["--entrypoints.a.address=:5080", "--entrypoints.b.address=:5443", "--providers.file.filename=routes.yaml"]
    with (
        nginx(directory, 0, "nginx", NGINX_PROXY) as nginx_pid,
        peer(directory, 0, ("haproxy", HAPROXY), "haproxy", "-q", "-f", "haproxy") as haproxy_pid,
        peer(directory, 0, ("routes.yaml", TRAEFIK), traefik, "--global.checknewversion=false", *flags) as traefik_pid,
    ):
        for scheme, offset in PORT_OFFSETS.items():
            for port in PORTS.values():
                url = f"{scheme}://127.0.0.1:{port + offset}/"
                subprocess.run(["curl", "-skfo/dev/null", "--noproxy", "*", "--retry", "5", "--retry-all-errors", url], check=True)
        yield {"nginx": nginx_pid, "HAProxy": haproxy_pid, "Traefik": traefik_pid, "Shoal": edge}


def compare_rate(pids: dict[str, int], scheme: str, unit: str, load: Callable[[str, int], float]) -> None:
    def rate(name: str) -> float:
        before = cpu_seconds(pids[name])
        amount = load(scheme, PORTS[name] + PORT_OFFSETS[scheme])
        # Closing the connections counts too.
        time.sleep(0.05)
        return amount / (cpu_seconds(pids[name]) - before)

    rounds = [{name: rate(name) for name in pids} for _ in range(ROUNDS)]
    for name in pids:
        ratios = sorted(one["Shoal"] / one[name] for one in rounds)
        median = statistics.median(one[name] for one in rounds)
        spread = f"{statistics.median(ratios):.2f} x ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        print(f"{scheme:<6}{name:<8}{median:>9.0f} {unit} per CPU second; Shoal: {spread}", flush=True)


def compare_rates(pids: dict[str, int]) -> None:
    for scheme in PORT_OFFSETS:
        compare_rate(pids, scheme, "requests", send_requests)
    for scheme in PORT_OFFSETS:
        compare_rate(pids, scheme, "downloaded MB", download_megabytes)
    compare_rate(pids, "https", "new connections", open_connections)


def compare_idle_memory(pids: dict[str, int], scheme: str) -> None:
    count = IDLE_CONNECTIONS[scheme]
    for name, pid in pids.items():
        before = anonymous_megabytes(pid)
        with connections(scheme, PORTS[name] + PORT_OFFSETS[scheme], count) as streams:
            closing = select.poll()
            for stream in streams:
                closing.register(stream, select.POLLRDHUP)
            if closed := closing.poll(1000):
                raise RuntimeError(f"{name} has closed {len(closed)} idle connections")
            after = anonymous_megabytes(pid)
        print(f"{scheme:<6}{name:<8}{after:>9.1f} MB with {count} idle connections; {before:.1f} MB without", flush=True)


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
        # Like the other proxies, Shoal serves both schemes.
        annotations = {"nginx.ingress.kubernetes.io/ssl-redirect": "false"}
        metadata = {"name": "web", "labels": {"kubernetes.io/service-name": "web"}, "annotations": annotations}
        await api.expect(201, "POST", path, compact({"metadata": metadata, **fields}))
    await wait_for_host("web.test", b"200")


def endpoint(directory: Path) -> contextlib.AbstractContextManager[int]:
    """Creates the certificate of the proxies, and runs the server behind them."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "tls.crt.key"]
    names = ["-subj", "/CN=bench.test", "-addext", "subjectAltName=DNS:bench.test"]
    command = ["openssl", "req", "-x509", *key, *names, "-out", "tls.crt"]
    subprocess.run(command, cwd=directory, check=True, stderr=subprocess.DEVNULL)
    (directory / "large").write_bytes(os.urandom(DOWNLOAD_BYTES))
    locations = f"location / {{ return 200 served; }} location /large {{ root {directory}; sendfile on; }}"
    return nginx(directory, 1, "endpoint", f"{KEEP_ALIVE} server {{ listen 9000; {locations} }}")


async def measure(binary: str, data: Path, measurement: str, traefik: str) -> None:
    cores = os.sched_getaffinity(0)
    # The edge process has one worker for each core that it inherits.
    os.sched_setaffinity(0, cores if measurement == "routes" else [core(0)])
    async with sampling.running(binary, data, has_history=True) as (node, api):
        os.sched_setaffinity(0, cores)
        await publish_endpoint(api, data.parent)
        if measurement == "routes":
            await measure_routes(node, api, edge_pid())
            return
        with proxies(data.parent, edge_pid(), traefik) as pids:
            if measurement == "rates":
                compare_rates(pids)
            else:
                compare_idle_memory(pids, measurement.removeprefix("idle "))


def main(binary: str, parts: list[str]) -> None:
    traefik = "" if parts == ["routes"] else find_traefik()
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    sampling.isolate_network()
    for part in parts:
        for measurement in PARTS[part]:
            with sampling.data_directory(binary) as data, endpoint(data.parent):
                asyncio.run(measure(binary, data, measurement, traefik))


if __name__ == "__main__":
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(PARTS):
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2:] or list(PARTS))
