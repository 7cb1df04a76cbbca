"""The sizes of the workloads. Each field is an option of the command."""

from dataclasses import dataclass, field


@dataclass
class Sizes:
    """The targets apply to the defaults."""

    pods: int = field(default=9000, metadata={"help": "api, protobuf: pods to create"})
    variables: int = field(default=10, metadata={"help": "api, protobuf, mixed: environment variables of each pod"})
    get_seconds: int = field(default=3, metadata={"help": "api, protobuf: duration of the gets; 0 skips the gets and the lists"})
    watches: int = field(default=1000, metadata={"help": "mixed: watches, and Node objects"})
    churned: int = field(default=2000, metadata={"help": "mixed: pods to create, patch and delete"})
    nodes: int = field(default=500, metadata={"help": "schedule, deployment: Node objects"})
    scheduled: int = field(default=3000, metadata={"help": "schedule: pods to create and bind"})
    replicas: int = field(default=3000, metadata={"help": "deployment: replicas"})
    singles: int = field(default=5, metadata={"help": "start: pods to start one at a time"})
    burst: int = field(default=100, metadata={"help": "start: pods to start at once"})
