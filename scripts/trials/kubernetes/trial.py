"""Runs the commands and the YAML of the Kubernetes pages on a cluster of cluster.sh. run.sh starts it.

    trial.py CLUSTER_FOLDER [SCENARIO...]

The scenarios mostly wait, so they run side by side, each in a namespace of its own.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import TimeoutExpired

import billing
import hooks
import masters
from namespace import Failure, Namespace

SCENARIOS = {
    "restart": masters.restart,
    "password": masters.password,
    "sentinel": hooks.sentinel,
    "cluster": hooks.cluster,
    "service": billing.rollout,
    "hung-leader": masters.hung_leader,
}
# With more scenarios at once, or with those of both rounds, the pods' requests would exceed two processors.
AT_ONCE = 3
SECOND_ROUND = {"service", "hung-leader"}


def passes(cluster: Path, name: str) -> bool:
    namespace = Namespace(cluster, name)
    try:
        SCENARIOS[name](namespace)
    except (Failure, LookupError, ValueError, TimeoutExpired) as failure:
        namespace.say(f"FAILED: {failure}")
        namespace.say(namespace.describe())
        return False
    finally:
        namespace.sh(f"kubectl delete namespace {name} --wait=false")
    namespace.say("passed")
    return True


def main() -> int:
    cluster, names = Path(sys.argv[1]), sys.argv[2:] or list(SCENARIOS)
    if unknown := set(names) - set(SCENARIOS):
        print(f"there is no scenario {', '.join(unknown)}. The scenarios: {', '.join(SCENARIOS)}", file=sys.stderr)
        return 64
    first_round = [name for name in names if name not in SECOND_ROUND]
    second_round = [name for name in names if name in SECOND_ROUND]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        results = list(pool.map(lambda name: passes(cluster, name), first_round))
        results += pool.map(lambda name: passes(cluster, name), second_round)
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
