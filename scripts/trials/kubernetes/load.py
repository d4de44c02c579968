"""Clients that take and hold locks, with the default TTL and guard window, while a scenario disturbs their nodes."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise

from namespace import HERE, IMAGE, Namespace, check, wait_until
from pages import fill

HOLDERS = ("renewed", "detached")
# Longer than the time between two renewals.
AFTERWARDS_SECONDS = 12
# A client's default time for connecting. A restart guard stops locks for 30 s or more.
PAUSE_LIMIT_SECONDS = 5


def log(namespace: Namespace, client: str) -> list[str]:
    return namespace.sh(f"kubectl logs load -c {client}").splitlines()


def times(lines: list[str], event: str, since: float) -> list[float]:
    found = [float(line.split()[1]) for line in lines if line.startswith(f"{event} ")]
    return [moment for moment in found if moment > since]


def owner(namespace: Namespace, lock: str) -> str:
    shown = json.loads(namespace.sh(f"kubectl exec load -c taker -- quorlock show --json {lock}"))
    check(shown["status"] == "held", f"the lock {lock} is not held: {shown}")
    return str(shown["owner"])


def longest_pause(lines: list[str], start: float, end: float) -> tuple[float, float]:
    """Returns the length and the beginning of the longest time in which the taker got no grant."""
    grants = [moment for moment in times(lines, "granted", start) if moment < end]
    return max((later - earlier, earlier) for earlier, later in pairwise([start, *grants, end]))


@contextmanager
def under_load(namespace: Namespace, what: str, config_map: str) -> Iterator[None]:
    """Fails if the block costs a lease, or pauses the grants for too long."""
    namespace.apply(fill((HERE / "load.yaml").read_text(), {"IMAGE": IMAGE, "CLIENT": config_map}))
    namespace.sh("kubectl wait --for condition=Ready pod/load --timeout 2m")
    wait_until("each client has got a lock", lambda: all("ready" in log(namespace, name) for name in ("taker", *HOLDERS)))
    owners = [owner(namespace, lock) for lock in HOLDERS]

    start = time.time()
    yield
    done = time.time()
    time.sleep(AFTERWARDS_SECONDS)
    end = time.time()

    lines = log(namespace, "taker")
    pause, began = longest_pause(lines, start, end)
    grants = len(times(lines, "granted", start))
    namespace.say(f"{what} took {done - start:.0f} s; {grants} grants; longest pause {pause:.1f} s, after {began - start:.0f} s")
    complaints = "\n".join([line for line in lines if not line.startswith("granted ")][-20:])
    check(pause < PAUSE_LIMIT_SECONDS, f"grants paused for {pause:.1f} s:\n{complaints}")
    ended = namespace.get("pod/load", "{.status.containerStatuses[*].state.terminated}")
    check(not ended, f"a client has ended: {ended}")
    check(bool(times(log(namespace, "detached"), "extended", done)), "the detached lease cannot be extended")
    check([owner(namespace, lock) for lock in HOLDERS] == owners, "a lease has another owner")
    # One node in its restart guard would not pause the grants.
    namespace.sh("kubectl exec load -c taker -- quorlock status --all")
    namespace.sh("kubectl delete pod/load")
