"""The clock steps, the load and the checks of the soak step vm-years. Run it only in that step's machine: it sets the clock.

Between the deployment and the restore, it only reads from the cluster. One process does all of that, because starting
kubectl or curl is slow under emulation.
"""

import base64
import datetime
import http.client
import json
import re
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

DAY = 86400
# Less than half of the site certificate's 90 days, so that it must never expire while the machine runs.
STEP_DAYS = 40
# The time within which everything must be renewed, after a step and after a boot.
STEP_TIMEOUT = 180
BOOT_TIMEOUT = 420
REQUEST_INTERVAL = 0.5
REQUESTS_PER_CONNECTION = 10
BACKUPS_KEPT = 7
# The allowed growth in the second year, in KiB or in items.
GROWTH_LIMITS = {
    "node memory": 8192,
    "worker memory": 2048,
    "edge and shim memory": 2048,
    "data directory": 4096,
    "run directory": 256,
    "backups": 4096,
    "files": 30,
    "descriptors": 10,
}
NODE = "192.0.2.2"
# The other end of the LAN runs Pebble and the worker.
PEER = "192.0.2.1"
CA_FILE = "/var/lib/shoal/pki/ca.crt"
STATE_FILE = Path("/var/lib/guest/years.json")

state = json.loads(STATE_FILE.read_text()) if STATE_FILE.exists() else {"orders": [], "reports": [], "usage": []}


class Load(threading.Thread):
    """Places orders over verified HTTPS, without retries, and records the acknowledged ones."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.context = site_context()
        self.is_stopped = False
        self.failures: list[str] = []

    def run(self) -> None:
        while not self.is_stopped:
            connection = http.client.HTTPSConnection("shop.test", context=self.context, timeout=30)
            try:
                for _ in range(REQUESTS_PER_CONNECTION):
                    time.sleep(REQUEST_INTERVAL)
                    order = time.time_ns()
                    connection.request("POST", f"/order/{order}")
                    assert int(read(connection)) == order
                    state["orders"].append(order)
            except (AssertionError, OSError, ValueError, http.client.HTTPException) as error:
                self.failures.append(f"{today()}: {error!r}")
            connection.close()


def today() -> str:
    return datetime.datetime.now(datetime.UTC).date().isoformat()


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def read(connection: http.client.HTTPSConnection) -> str:
    response = connection.getresponse()
    body = response.read().decode()
    assert response.status == 200, f"status {response.status}: {body[:200]}"
    return body


def get(server: str, path: str, context: ssl.SSLContext, **headers: str) -> str:
    connection = http.client.HTTPSConnection(server, context=context, timeout=30)
    try:
        connection.request("GET", path, headers=headers)
        return read(connection)
    finally:
        connection.close()


def site_context() -> ssl.SSLContext:
    pebble = ssl.create_default_context(cafile="pebble.crt")
    return ssl.create_default_context(cadata=get(f"{PEER}:15000", "/roots/0", pebble))


def admin_context() -> ssl.SSLContext:
    kubeconfig = Path("/var/lib/shoal/admin.kubeconfig").read_text()
    fields = re.findall(r"client-(?:certificate|key)-data:\W+(\S+)", kubeconfig)
    Path("admin.pem").write_bytes(b"".join(map(base64.b64decode, fields)))
    context = ssl.create_default_context(cafile=CA_FILE)
    context.load_cert_chain("admin.pem")
    return context


def site(path: str) -> str:
    return get("shop.test", path, site_context())


def api(path: str) -> dict:
    return json.loads(get(f"{NODE}:6443", path, admin_context()))


def wait_for(checks: list[Callable[[], None]], timeout: int) -> None:
    """Repeats each check until it passes. Fails at the end if any did not pass in time."""
    started, failed = time.monotonic(), []
    for check in checks:
        while True:
            try:
                check()
                break
            except (AssertionError, OSError, KeyError, http.client.HTTPException) as error:
                if time.monotonic() - started > timeout:
                    failed.append(f"{check.__name__}: {error!r}")
                    break
                time.sleep(10)
    assert not failed, f"on {today()}: " + "\n".join(failed)
    print(f"{today()}: passed after {time.monotonic() - started:.0f} s")


def site_certificate_is_fresh() -> None:
    connection = http.client.HTTPSConnection("shop.test", context=site_context(), timeout=30)
    connection.connect()
    expiry = connection.sock.getpeercert()["notAfter"]
    connection.close()
    assert ssl.cert_time_to_seconds(expiry) > time.time() + STEP_DAYS * DAY, expiry


def application_is_ready() -> None:
    assert api("/apis/apps/v1/namespaces/shop/deployments/web")["status"]["readyReplicas"] == 2
    site("/reports")


def nodes_have_valid_certificates() -> None:
    for name, address in [("guest", NODE), ("worker", PEER)]:
        metrics = get(f"{address}:10250", "/metrics", admin_context())
        assert re.search(r"^kubelet_certificate_manager_client_ttl_seconds [1-9]", metrics, re.MULTILINE), name
        conditions = api(f"/api/v1/nodes/{name}")["status"]["conditions"]
        assert any(one["type"] == "Ready" and one["status"] == "True" for one in conditions), name


def pod_token_is_accepted() -> None:
    get(f"{NODE}:6443", "/api", ssl.create_default_context(cafile=CA_FILE), authorization=f"Bearer {site('/token')}")


def cron_job_ran_once() -> None:
    reports = site("/reports").split()
    assert reports == state["reports"], reports
    jobs = api("/apis/batch/v1/namespaces/shop/jobs")["items"]
    assert [job["status"]["succeeded"] for job in jobs] == [1] * min(len(reports), 3)


def backups_are_current() -> None:
    for name in ["shoal-backups", "shoal-repository-backups"]:
        history = json.loads(api(f"/api/v1/namespaces/kube-system/configmaps/{name}")["data"]["history.json"])
        days = [backup["time"][:10] for backup in history["files"]]
        assert days == [state["first day"], *state["reports"]][-BACKUPS_KEPT:], (name, days, history["lastFailure"])
    assert not list(Path("/var/backups/repository/locks").glob("*")), "the repository is in use"


def old_events_expired() -> None:
    for event in api("/api/v1/events")["items"]:
        assert today() in json.dumps(event), event


def containers() -> list[str]:
    pods = api("/api/v1/namespaces/shop/pods?labelSelector=app&fieldSelector=status.phase=Running")["items"]
    return [pod["status"]["containerStatuses"][0]["containerID"] for pod in pods]


def measure() -> dict[str, int]:
    def memory(pid: str) -> int:
        return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0])

    def disk(*arguments: str) -> int:
        return int(output("du", "-sx", *arguments).split()[0])

    node, worker = output("systemctl", "show", "--value", "-p", "MainPID", "shoal", "worker").split()
    others = set(output("pgrep", "^shoal").split()) - {node, worker}
    assert others, "found no edge process or shim"
    data = ["--exclude=/var/lib/shoal/volumes/pvc-*", "/var/lib/shoal"]
    return {
        "node memory": memory(node),
        "worker memory": memory(worker),
        "edge and shim memory": sum(map(memory, others)),
        "data directory": disk(*data),
        "run directory": disk("/run/shoal"),
        "backups": disk("/var/backups"),
        "files": disk("--inodes", *data),
        "descriptors": len(list(Path(f"/proc/{node}/fd").iterdir())),
        "node process": int(node),
        "day": round((time.time() - state["started"]) / DAY),
    }


def settle(timeout: int) -> None:
    checks = [cron_job_ran_once, site_certificate_is_fresh, nodes_have_valid_certificates, pod_token_is_accepted]
    wait_for([*checks, backups_are_current, old_events_expired, application_is_ready], timeout)
    state["usage"].append(measure())
    print(state["usage"][-1])


def assert_orders_exist(orders: list[int]) -> None:
    missing = set(orders) - set(map(int, site("/orders").split()))
    assert orders and not missing, f"{len(missing)} of {len(orders)} acknowledged rows are missing"
    print(f"all {len(orders)} acknowledged rows exist")


def serves() -> None:
    wait_for([application_is_ready], BOOT_TIMEOUT)


def deployed() -> None:
    state.update({"started": time.time(), "first day": today()})
    settle(STEP_TIMEOUT)


def days_under_load(days: str) -> None:
    before = containers()
    load = Load()
    load.start()
    for _ in range(int(days) // STEP_DAYS):
        time.sleep(10)
        # The step makes a backup due, which must have at least these rows.
        state["orders before the backup"] = len(state["orders"])
        time.clock_settime(time.CLOCK_REALTIME, time.time() + STEP_DAYS * DAY)
        state["reports"].append(today())
        settle(STEP_TIMEOUT)
    load.is_stopped = True
    load.join()
    assert not load.failures, load.failures
    assert containers() == before, "a container was restarted"
    assert_orders_exist(state["orders"])


def days_without_power(days: str) -> None:
    state["reports"].append(today())
    settle(BOOT_TIMEOUT)
    assert state["usage"][-1]["day"] - state["usage"][-2]["day"] == int(days)
    assert_orders_exist(state["orders"])


def usage_is_flat() -> None:
    # Three samples at each end, because one may catch a compaction or memory that is about to be released.
    samples = [sample for sample in state["usage"] if sample["day"] > 365]
    assert samples[-1]["day"] >= 731, "two years have not passed"
    assert len({sample["node process"] for sample in samples}) == 1, "the node process was restarted"
    exceeded = []
    for name, limit in GROWTH_LIMITS.items():
        first, last = (min(sample[name] for sample in end) for end in (samples[:3], samples[-3:]))
        print(f"{name}: from {first} to {last}; may grow by {limit}")
        if last - first > limit:
            exceeded.append(name)
    assert not exceeded, exceeded


def restored() -> None:
    serves()
    assert_orders_exist(state["orders"][: state["orders before the backup"]])


assert STATE_FILE.with_name("parts").exists(), "this is not the machine of scripts/soak-vm"
try:
    globals()[sys.argv[1]](*sys.argv[2:])
finally:
    STATE_FILE.write_text(json.dumps(state))
