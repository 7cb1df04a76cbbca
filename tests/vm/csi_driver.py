#!/usr/bin/env python3
"""A CSI node plugin that mounts a tmpfs with the mount flags that it receives. Its argument is its socket.

It encodes the few messages by hand, so the virtual machine needs no generated code.
"""

import os
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import grpc  # type: ignore[import-untyped,import-not-found,unused-ignore]

NAME = "tmpfs.test"


def encode(fields: dict[int, str]) -> bytes:
    """Encodes strings of fewer than 128 bytes."""
    return b"".join(bytes([number << 3 | 2, len(text)]) + text.encode() for number, text in fields.items())


def varint(data: bytes, offset: int) -> tuple[int, int]:
    """Returns the number at `offset`, and the offset after it."""
    if data[offset] < 128:
        return data[offset], offset + 1
    rest, end = varint(data, offset + 1)
    return rest << 7 | data[offset] & 127, end


def field(message: bytes, wanted: int) -> list[bytes]:
    """Returns the values of a length-delimited field."""
    values, offset = [], 0
    while offset < len(message):
        key, offset = varint(message, offset)
        number, offset = varint(message, offset)
        if key & 7 == 2:
            if key >> 3 == wanted:
                values.append(message[offset : offset + number])
            offset += number
    return values


def publish(request: bytes) -> bytes:
    target = field(request, 4)[0]
    flags = field(field(field(request, 5)[0], 2)[0], 2)
    os.makedirs(target, exist_ok=True)
    if not os.path.ismount(target):
        subprocess.run([b"mount", b"-t", b"tmpfs", b"-o", b",".join([b"rw", *flags]), b"tmpfs", target], check=True)
    return b""


def unpublish(request: bytes) -> bytes:
    target = field(request, 2)[0]
    if os.path.ismount(target):
        subprocess.run([b"umount", target], check=True)
    return b""


SERVICES: dict[str, dict[str, Callable[[bytes], bytes]]] = {
    "pluginregistration.Registration": {
        "GetInfo": lambda _: encode({1: "CSIPlugin", 2: NAME, 4: "1.0.0"}),
        "NotifyRegistrationStatus": lambda _: b"",
    },
    "csi.v1.Identity": {"GetPluginInfo": lambda _: encode({1: NAME})},
    "csi.v1.Node": {
        "NodeGetInfo": lambda _: encode({1: "guest"}),
        "NodeGetCapabilities": lambda _: b"",
        "NodePublishVolume": publish,
        "NodeUnpublishVolume": unpublish,
    },
}


def handler(call: Callable[[bytes], bytes]) -> object:
    return grpc.unary_unary_rpc_method_handler(lambda request, _: call(request))


def main() -> None:
    server = grpc.server(ThreadPoolExecutor(4))
    for service, calls in SERVICES.items():
        handlers = {name: handler(call) for name, call in calls.items()}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
    server.add_insecure_port(f"unix:{sys.argv[1]}")
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    main()
