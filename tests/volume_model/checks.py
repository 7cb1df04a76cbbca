"""Named checks, and waits with a limit."""

import time

TIMEOUT_SECONDS = 120


class Violation(Exception):
    """A check failed. docs/internals/testing.md lists their names."""

    def __init__(self, check, detail):
        super().__init__(f"broke {check}: {detail}")
        self.check = check


def require(condition, check, detail):
    if not condition:
        raise Violation(check, detail)


def wait_for(what, probe, timeout_seconds=TIMEOUT_SECONDS, max_delay=0.5):
    """Returns the first true result of `probe`. An OSError, such as that of a restarting API server, is retried."""
    deadline = time.monotonic() + timeout_seconds
    delay = min(0.02, max_delay)
    while True:
        try:
            if result := probe():
                return result
        except OSError as error:
            result = error
        require(time.monotonic() < deadline, "progress", f"timed out waiting for {what}; last result: {result}")
        time.sleep(delay)
        delay = min(delay * 1.5, max_delay)


def poll(what, probe):
    """Like `wait_for`, for a state that lasts only milliseconds."""
    wait_for(what, probe, max_delay=0.001)
