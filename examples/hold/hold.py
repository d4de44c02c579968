"""A lock for a Python service, through `quorlock hold`. docs/reference/tool/recipes.md shows its use."""

import contextlib
import json
import os
import subprocess
import threading
import weakref
from collections.abc import Iterator
from subprocess import PIPE
from typing import IO

inputs: weakref.WeakSet[IO[bytes]] = weakref.WeakSet()


def close_inputs() -> None:
    for pipe in list(inputs):
        pipe.close()


# A forked worker inherits the input of `hold`, and its copy would keep the lock.
os.register_at_fork(after_in_child=close_inputs)


@contextlib.contextmanager
def lock(name: str) -> Iterator[tuple[int, threading.Event]]:
    """Yields the fencing token, and an event that is set when the work must stop."""
    with subprocess.Popen(["quorlock", "hold", name], stdin=PIPE, stdout=PIPE, bufsize=0) as hold:
        assert hold.stdin and hold.stdout
        events = hold.stdout
        inputs.add(hold.stdin)
        line = events.readline()
        if not line:
            raise RuntimeError(f"{name} was not locked: exit code {hold.wait()}")
        lost = threading.Event()

        def watch() -> None:
            events.readline()
            lost.set()

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            yield json.loads(line)["fencing_token"], lost
        finally:
            hold.stdin.close()
            watcher.join()
    # Not reached if the work has raised. The exit code decides, because a normal release also sets `lost`.
    if hold.returncode != 0:
        raise RuntimeError(f"the lease of {name} was lost: exit code {hold.returncode}")
