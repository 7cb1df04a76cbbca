#!/usr/bin/env python3
"""Measure the speed targets of the encrypted pod network.

    sudo benches/encryption.py BINARY [EARLIER_BINARY]

Nodes run in network namespaces on one bridge, without a route out. Short samples alternate between two pairs of pods, and a
cost is the median of the rounds' ratios. BENCH_ROUNDS sets their number.

- With encryption off, the other pair is in a cluster of the earlier binary.
- With encryption on, it is behind a tunnel made with `wg`, with the same implementation, bridges and MTU, and no nftables.
- A join lasts from the creation of the Node until the new node has exchanged a datagram with every other node.
- Two workers that cannot reach each other then lose their relay.
- A removal lasts from the deletion of the Node until no device has its key. The removed node is paused and keeps its device.

The unit test join_or_removal_changes_one_of_a_thousand_peers checks the target for large clusters.
"""

import contextlib
import http.client
import ipaddress
import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from anti_spoofing import CHUNK, CLONE_NEWNET, LIBC, check, inside
from request_path import client_tls

ROUNDS = int(os.environ.get("BENCH_ROUNDS", "50"))
TRANSFER_S = 0.2
ROUND_TRIPS = 200
TIMEOUT_S = 120
POLL_S = 0.05
# The target with encryption off is no cost. This is the allowance for noise.
NOISE_PERCENT = 5
CLONE_NEWNS = 0x20000
HAND_MADE_PORT = 51820


@dataclass
class Endpoint:
    namespace: Path
    address: str

    def open(self, kind: socket.SocketKind, timeout_s: float = 10) -> socket.socket:
        with inside(self.namespace):
            opened = socket.socket(type=kind)
        opened.settimeout(timeout_s)
        opened.bind((self.address, 0))
        return opened


class Machine:
    """A network namespace on the bridge. Its remaining processes are killed when the stack closes."""

    def __init__(self, stack: contextlib.ExitStack, number: int) -> None:
        self.name = f"n{number}"
        self.address = f"192.0.2.{number}"
        self.namespace = Path("/run/netns", self.name)
        shell(f"ip netns add {self.name}; ip link add {self.name} up master lan type veth peer name eth0 netns {self.name}")
        self.shell(f"""ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0
            ip route add default via 192.0.2.254""")
        stack.callback(self.kill)

    def shell(self, script: str) -> str:
        with inside(self.namespace):
            return shell(script)

    def kill(self) -> None:
        for pid in shell(f"ip link set {self.name} down; ip netns pids {self.name}").split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)


class Node:
    """A node process on a machine. The constructor returns when its Node object exists."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, machine: Machine, seed: "Node | None", *flags: str) -> None:
        self.binary = binary
        self.machine = machine
        self.name = machine.name
        self.data = Path(stack.enter_context(tempfile.TemporaryDirectory()), "data")
        self.kubeconfig: Path = seed.kubeconfig if seed else self.data / "admin.kubeconfig"
        command = [binary, "up", "--runtime=embedded", f"--name={self.name}", f"--data={self.data}", *flags]
        command += [f"--listen={machine.address}:6443", "--set=agent.least_free_disk=0"]
        if seed:
            command += [f"--join={seed.machine.address}:6443", "--token", seed.cli("token", "create").split()[-1]]
        with inside(machine.namespace), self.data.with_name("log").open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        stack.push(self.stop)
        path = f"/api/v1/nodes/{self.name}"
        wait(f"the Node {self.name}", lambda: "podCIDR" in (seed or self).get(path).get("spec", {}))
        self.bridge = Endpoint(machine.namespace, str(ipaddress.ip_network((seed or self).get(path)["spec"]["podCIDR"])[1]))

    def stop(self, error: type[BaseException] | None, *_: object) -> None:
        self.process.kill()
        self.process.wait()
        if error:
            print(f"-- {self.name}", *self.data.with_name("log").read_text().splitlines()[-15:], sep="\n", file=sys.stderr)
        with inside(self.machine.namespace):
            subprocess.check_output([self.binary, "down", f"--data={self.data}"], timeout=TIMEOUT_S)

    def cli(self, *arguments: str) -> str:
        connection = [f"--kubeconfig={self.kubeconfig}", f"--server=https://{self.machine.address}:6443"]
        return subprocess.check_output([self.binary, *arguments, *connection], text=True, timeout=TIMEOUT_S)

    def get(self, path: str) -> Any:
        tls = client_tls(self.kubeconfig)
        with contextlib.closing(http.client.HTTPSConnection(self.machine.address, 6443, timeout=10, context=tls)) as connection:
            connection.request("GET", path)
            return json.load(connection.getresponse())

    def tunnels_of(self, node: "Node") -> Any:
        return self.get(f"/shoal/v1/members/{node.name}/tunnels")

    def start_pod(self, name: str = "", poll_s: float = POLL_S) -> Endpoint:
        """Only for the first pod of a node does the result have the right namespace."""
        name = name or self.name
        container = {"name": "a", "image": "shoal.local/toolbox", "imagePullPolicy": "IfNotPresent", "args": ["sleep", "forever"]}
        spec = {"nodeName": self.name, "containers": [container], "terminationGracePeriodSeconds": 0}
        manifest = self.data.with_name("pod.json")
        manifest.write_text(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}))
        wait("the ServiceAccount", lambda: self.get("/api/v1/namespaces/default/serviceaccounts/default")["kind"] != "Status")
        self.cli("apply", "-f", str(manifest))
        path = f"/api/v1/namespaces/default/pods/{name}"
        wait(f"the pod on {self.name}", lambda: self.get(path)["status"]["phase"] == "Running", poll_s)
        return Endpoint(next(self.data.glob("run/ns/*/net")), self.get(path)["status"]["podIP"])


def shell(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True, timeout=TIMEOUT_S).strip()


def wait(what: str, condition: Callable[[], object], poll_s: float = POLL_S) -> float:
    """Returns the seconds until the condition held."""
    start = time.monotonic()
    while time.monotonic() < start + TIMEOUT_S:
        with contextlib.suppress(OSError):
            if condition():
                return time.monotonic() - start
        time.sleep(poll_s)
    raise RuntimeError(f"timed out waiting for {what}")


def round_trip_us(client: Endpoint, server: Endpoint, count: int = ROUND_TRIPS, timeout_s: float = 10) -> float:
    times = []
    with client.open(socket.SOCK_DGRAM, timeout_s) as near, server.open(socket.SOCK_DGRAM, timeout_s) as far:
        near.connect(far.getsockname())
        for _ in range(count):
            start = time.perf_counter()
            near.send(b"x")
            far.sendto(*far.recvfrom(1))
            near.recv(1)
            times.append(time.perf_counter() - start)
    return statistics.median(times) * 1e6


def is_connected(client: Endpoint, server: Endpoint) -> bool:
    try:
        round_trip_us(client, server, count=1, timeout_s=0.1)
    except OSError:
        return False
    return True


def throughput_mbit(client: Endpoint, server: Endpoint) -> float:
    with client.open(socket.SOCK_STREAM) as sender, server.open(socket.SOCK_STREAM) as listener, ThreadPoolExecutor() as pool:
        listener.listen()
        sender.connect(listener.getsockname())
        start = time.monotonic()

        def send() -> None:
            while time.monotonic() < start + TRANSFER_S:
                sender.sendall(CHUNK)
            sender.shutdown(socket.SHUT_WR)

        pool.submit(send)
        with listener.accept()[0] as receiver:
            receiver.settimeout(10)
            buffer = bytearray(len(CHUNK))
            received = sum(iter(lambda: receiver.recv_into(buffer), 0))
        return received * 8e-6 / (time.monotonic() - start)


def report(title: str, value: float, target: float, unit: str, detail: str = "") -> bool:
    print(f"| {title} | {value:.1f} {unit}{detail} | {target} {unit}{'' if value <= target else ', missed'} |", flush=True)
    return value <= target


def measure_cost(
    pods: list[Endpoint], reference: list[Endpoint], sample: Callable[[Endpoint, Endpoint], float], sign: int, unit: str
) -> tuple[float, str]:
    """Returns the median cost in percent, and its details. `sign` is -1 if higher samples are better."""
    wait("both pairs of pods", lambda: is_connected(*pods) and is_connected(*reference))
    ours: list[float] = []
    theirs: list[float] = []
    order = [(ours, pods), (theirs, reference)]
    for _ in range(ROUNDS):
        order.reverse()
        for samples, (client, server) in order:
            samples.append(sample(client, server))
    low, cost, high = statistics.quantiles(sign * 100 * (a / b - 1) for a, b in zip(ours, theirs, strict=True))
    return cost, f" (quartiles {low:.0f}, {high:.0f}): {statistics.median(ours):.0f} and {statistics.median(theirs):.0f} {unit}"


def compare(title: str, pods: list[Endpoint], reference: list[Endpoint], target_percent: float) -> list[bool]:
    results = []
    for name, unit, sign, sample in (("throughput", "Mbit/s", -1, throughput_mbit), ("round trip", "µs", 1, round_trip_us)):
        cost, detail = measure_cost(pods, reference, sample, sign, unit)
        results.append(report(f"{title}: cost in {name}", cost, target_percent, "%", detail))
    return results


def make_tunnel(stack: contextlib.ExitStack, implementation: str, mtu: int) -> list[Endpoint]:
    """Returns two pods, on machines without Shoal."""
    keys = {number: shell("wg genkey") for number in (21, 22)}
    for own, peer in ((21, 22), (22, 21)):
        create = f"ip link add wg{own} type wireguard" if implementation == "kernel" else f"wireguard-go wg{own} >/dev/null 2>&1"
        Machine(stack, own).shell(f"""{create}
            echo {keys[own]} | wg set wg{own} private-key /dev/stdin listen-port {HAND_MADE_PORT} \
                peer "$(echo {keys[peer]} | wg pubkey)" endpoint 192.0.2.{peer}:{HAND_MADE_PORT} allowed-ips 10.0.{peer}.0/24
            ip link set wg{own} up mtu {mtu}
            ip route add 10.0.{peer}.0/24 dev wg{own}
            echo 1 >/proc/sys/net/ipv4/ip_forward
            ip link add pods up type bridge
            ip address add 10.0.{own}.1/24 dev pods
            ip netns add pod{own}
            ip link add pod up mtu {mtu} master pods type veth peer name eth0 netns pod{own}
            ip -n pod{own} link set eth0 up mtu {mtu}
            ip -n pod{own} address add 10.0.{own}.2/24 dev eth0
            ip -n pod{own} route add default via 10.0.{own}.1""")
    return [Endpoint(Path(f"/run/netns/pod{number}"), f"10.0.{number}.2") for number in keys]


def start_pair(stack: contextlib.ExitStack, binary: str, number: int) -> tuple[list[Node], list[Endpoint]]:
    seed = Node(stack, binary, Machine(stack, number), None, "--set=network.encryption=off")
    nodes = [seed, Node(stack, binary, Machine(stack, number + 1), seed)]
    return nodes, [node.start_pod() for node in nodes]


def time_join(stack: contextlib.ExitStack, nodes: list[Node], *flags: str) -> float:
    new = Node(stack, nodes[0].binary, Machine(stack, len(nodes) + 1), nodes[0], *flags)
    seconds = wait(f"the paths of {new.name}", lambda: all(is_connected(new.bridge, node.bridge) for node in nodes))
    nodes.append(new)
    return seconds


def time_relay_death(nodes: list[Node]) -> float:
    """Kills the relay of the last two nodes, and removes it from the list."""
    one, other = nodes[-2:]

    def relays() -> list[Node]:
        names = [peer["relay"] for peer in nodes[0].tunnels_of(one)["peers"] if peer["node"] == other.name]
        return [node for node in nodes if node.name in names]

    wait("three voters", lambda: nodes[0].cli("members").count("voter") == 3)
    wait("a relay", relays)
    [relay] = relays()
    nodes.remove(relay)
    relay.machine.kill()
    if is_connected(one.bridge, other.bridge):
        raise RuntimeError(f"the traffic did not pass through {relay.name}")
    return wait("another relay", lambda: is_connected(one.bridge, other.bridge))


def time_removal(nodes: list[Node]) -> float:
    *others, removed = nodes
    key = others[0].tunnels_of(removed)["publicKey"]

    def holders() -> list[Node]:
        # `wg show all` also lists the wireguard-go devices of other namespaces.
        script = r"wg show $(ip -brief link | grep -o '^[^ ]*\.wg') peers"
        return [node for node in others if key in node.machine.shell(script)]

    wait("the key on all nodes", lambda: holders() == others)
    removed.process.send_signal(signal.SIGSTOP)
    with ThreadPoolExecutor() as pool:
        leave = pool.submit(others[0].cli, "leave", removed.name, "--force", "--yes")
        wait("the deletion", lambda: leave.done() or others[0].get(f"/api/v1/nodes/{removed.name}").get("code") == 404)
        seconds = wait("the removal of the key", lambda: not holders())
        leave.result()
    if any(is_connected(removed.bridge, node.bridge) for node in others):
        raise RuntimeError("the removed node still reaches the pod network")
    return seconds


def isolate() -> None:
    check(LIBC.unshare(CLONE_NEWNET | CLONE_NEWNS))
    shell("""mount --make-rprivate /
        for directory in /run/netns /run/wireguard; do mkdir -p $directory; mount -t tmpfs tmpfs $directory; done
        mount --make-rshared /
        ip link add lan up address 02:00:00:00:00:01 type bridge
        ip address add 192.0.2.254/24 dev lan""")
    for name in list(os.environ):
        if name.startswith("SHOAL") or name.lower().endswith("_proxy") or name == "KUBECONFIG":
            del os.environ[name]


def main(binary: str, earlier: str = "") -> int:
    isolate()
    met = []
    print("| | Result | Target |\n| --- | --- | --- |")
    with contextlib.ExitStack() as stack:
        nodes, pods = start_pair(stack, binary, 1)
        if earlier:
            with contextlib.ExitStack() as reference:
                met += compare("Off, beside the earlier binary", pods, start_pair(reference, earlier, 11)[1], NOISE_PERCENT)
        else:
            print("| Off | Not measured: no earlier binary | |")

        nodes[0].cli("config", "set", "network.encryption", "wireguard")
        device = nodes[0].tunnels_of(nodes[0])
        with contextlib.ExitStack() as reference:
            by_hand = make_tunnel(reference, device["implementation"], device["mtu"])
            met += compare(f"On ({device['implementation']}), beside `wg`", pods, by_hand, 10)

        worker = "--set=control.eligible=false"
        met.append(report("Join of a voter", time_join(stack, nodes), 5, "s"))
        met.append(report("Join of a worker", time_join(stack, nodes, worker), 5, "s"))
        shell("""nft 'table bridge cut { chain forward { type filter hook forward priority 0
            iifname { n4, n5 } oifname { n4, n5 } ether type ip drop; }; }'""")
        met.append(report("Join of a worker that needs a relay", time_join(stack, nodes, worker), 5, "s"))
        met.append(report("Another relay after its death", time_relay_death(nodes), 15, "s"))
        met.append(report("Removal of a node's key", time_removal(nodes), 5, "s"))
    return int(not all(met))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if 2 <= len(sys.argv) <= 3 else __doc__)
