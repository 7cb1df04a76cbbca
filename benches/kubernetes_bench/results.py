"""The rows of the comparison with their targets, and the measurements of one run."""

import dataclasses
import json
import math
from dataclasses import dataclass, field
from pathlib import Path

from request_path import Figures

KUBERNETES = "Kubernetes"


@dataclass(frozen=True)
class Row:
    """`label` may name fields of `Sizes`. `target` is the least factor by which Shoal is to beat Kubernetes."""

    figure: str
    label: str
    unit: str
    target: int | None = None
    is_in_readme: bool = False

    @property
    def is_rate(self) -> bool:
        return self.unit == "/s"

    @property
    def is_client(self) -> bool:
        return "client" in self.figure

    def format(self, value: float) -> str:
        return number(value) + ("" if self.is_rate else " ") + self.unit


def request_rows(prefix: str, encoding: str) -> list[Row]:
    return [
        Row(f"{prefix}create_rate", f"Pod creates, {encoding}", "/s", 10, is_in_readme=not prefix),
        Row(f"{prefix}create_cpu", f"Server CPU per create, {encoding}", "µs", 15),
        Row(f"{prefix}create_total_cpu", f"The same until idle, {encoding}", "µs"),
        Row(f"{prefix}get_rate", f"Pod gets, {encoding}", "/s", 15),
        Row(f"{prefix}get_cpu", f"Server CPU per get, {encoding}", "µs"),
        Row(f"{prefix}list_time", f"List of {{pods:,}} pods received, {encoding}", "ms", 50),
        Row(f"{prefix}list_decoded_time", f"List received and decoded, {encoding}", "ms", is_in_readme=not prefix),
        Row(f"{prefix}list_cpu", f"Server CPU per list, {encoding}", "ms"),
    ]


ROWS = [
    *request_rows("", "JSON"),
    *request_rows("protobuf_", "protobuf"),
    Row("mixed_rate", "Mixed writes beside {watches:,} watches", "/s"),
    Row("mixed_cpu", "Server CPU per mixed write", "µs"),
    Row("mixed_delay", "From a write to its event, p99", "ms"),
    Row("idle_memory", "Working set, idle", "MB", 10, is_in_readme=True),
    Row("idle_anonymous", "Anonymous memory, idle", "MB"),
    Row("idle_mapped", "Mapped files, idle", "MB"),
    Row("created_memory", "Working set with {pods:,} pods", "MB"),
    Row("created_anonymous", "Anonymous memory with {pods:,} pods", "MB"),
    Row("loaded_memory", "Working set after the reads", "MB", 15),
    Row("loaded_anonymous", "Anonymous memory after the reads", "MB"),
    Row("watched_memory", "Working set with {watches:,} watches", "MB"),
    Row("watched_anonymous", "Anonymous memory with {watches:,} watches", "MB"),
    Row("schedule_rate", "Pods created and bound, {nodes:,} Nodes", "/s"),
    Row("deployment_time", "Deployment of {replicas:,} replicas bound", "s", is_in_readme=True),
    Row("single_time", "One pod Running", "ms"),
    Row("burst_time", "{burst:,} pods Running", "s", 15, is_in_readme=True),
    Row("burst_cpu", "CPU per pod start", "ms"),
    Row("pod_memory", "Working set per running pod", "MB", 3),
    Row("pod_anonymous", "Anonymous memory per running pod", "MB"),
    Row("create_client_cpu", "Client CPU per create, JSON", "µs"),
    Row("protobuf_create_client_cpu", "Client CPU per create, protobuf", "µs"),
    Row("get_client_cpu", "Client CPU per get, JSON", "µs"),
    Row("protobuf_get_client_cpu", "Client CPU per get, protobuf", "µs"),
    Row("mixed_client_cpu", "Client CPU per mixed write", "µs"),
]


def number(value: float) -> str:
    """Three significant digits, or the whole number if it is longer."""
    decimals = 2 - math.floor(math.log10(abs(value))) if value else 0
    return f"{value:,.{max(decimals, 0)}f}"


@dataclass
class Series:
    """The values of one row: for each side, one value per round."""

    row: Row
    label: str
    values: list[list[float]]
    # How many times better the second side is than the first, within each round.
    ratios: list[float]
    target: int | None


@dataclass
class Results:
    """The content of results.json. `rounds` has, for each round, the figures of each side."""

    sides: list[str]
    versions: list[str]
    client: str
    machine: str
    sizes: dict[str, int]
    has_default_sizes: bool
    rounds: list[list[Figures]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def save(self, path: Path) -> None:
        path.write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n")

    @staticmethod
    def load(path: Path) -> "Results":
        return Results(**json.loads(path.read_text()))

    @property
    def has_targets(self) -> bool:
        return len(self.sides) == 2 and self.sides[0] == KUBERNETES and self.has_default_sizes

    def series(self) -> list[Series]:
        """The rows that have a round in which every side was measured."""
        found = []
        for row in ROWS:
            complete = [one for one in self.rounds if all(row.figure in side for side in one)]
            values = [[one[side][row.figure] for one in complete] for side in range(len(self.sides))]
            ratios = []
            if len(values) == 2 and not row.is_client:
                pairs = [pair for pair in zip(*values, strict=True) if min(pair) > 0]
                ratios = [second / first if row.is_rate else first / second for first, second in pairs]
            if complete:
                target = row.target if self.has_targets else None
                found.append(Series(row, row.label.format(**self.sizes), values, ratios, target))
        return found
