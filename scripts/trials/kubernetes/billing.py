"""The scenario of the guide's service: a rollout of its two replicas under traffic."""

import json
import re
import shlex
import sys
from collections import Counter

from masters import first_start
from namespace import APPLICATION_IMAGE, HERE, Namespace, check, wait_until
from pages import KUBERNETES, ROOT, fill, inline

# Prints the old pods' logs until their containers end. The traffic begins before the rollout, and also reaches the last new pod.
ROLL = """
    for pod in $(kubectl get pods -l app=billing -o name); do kubectl logs "$pod" --follow --prefix & done
    sleep 5
    kubectl rollout restart deployment/billing >&2
    kubectl rollout status deployment/billing --timeout 2m >&2
    wait
"""


def addresses(namespace: Namespace) -> set[str]:
    return set(namespace.get("pods -l app=billing", "{.items[*].status.podIP}").split())


def without_colours(log: str) -> str:
    return re.sub(r"\x1b\[[0-9;]*m", "", log)


def paid(log: str) -> list[int]:
    return [int(invoice) for invoice in re.findall(r"charge\{id=(\d+)\}.*: paid$", log, re.MULTILINE)]


def paid_after_term(log: str) -> list[list[int]]:
    """Returns, for each pod that has begun its shutdown, the invoices that the pod paid afterwards."""
    found = []
    for shutdown in re.finditer(r"^(\S+) .*: shutting down", log, re.MULTILINE):
        later = [line for line in log[shutdown.end() :].splitlines() if line.startswith(shutdown[1])]
        found.append(paid("\n".join(later)))
    return found


def rollout(namespace: Namespace) -> None:
    first_start(namespace)
    deployment = (ROOT / "deploy/kubernetes/billing.yaml").read_text()
    namespace.apply(fill(deployment, {"example/billing": APPLICATION_IMAGE, "/opt/service": "service"}))
    namespace.sh(inline(KUBERNETES, "kubectl expose"))
    namespace.sh("kubectl rollout status deployment/billing --timeout 2m")
    old = addresses(namespace)

    traffic = json.loads(namespace.sh(shlex.join([sys.executable, str(HERE / "traffic.py"), "billing", "3000", ROLL])))
    requests = traffic["requests"]
    outcomes = Counter(outcome for _, outcome in requests)
    namespace.say(f"the outcomes of {len(requests)} requests during the rollout: {dict(outcomes)}")
    check(set(outcomes) == {"200", "hung up"}, "requests were refused, or have failed")

    wait_until("the old pods are gone", lambda: old.isdisjoint(addresses(namespace)))
    reached = {address for address, _ in requests}
    check(len(reached) == 4 and reached == old | addresses(namespace), f"not all four pods had traffic, but {reached}")

    def log() -> str:
        return without_colours(traffic["output"] + namespace.sh("kubectl logs -l app=billing --prefix --tail -1"))

    # The last clients that hung up have not waited for their charges.
    wait_until("each invoice is paid once", lambda: sorted(paid(log())) == list(range(len(requests))), seconds=10)
    errors = [line for line in log().splitlines() if " ERROR " in line]
    check(not errors, f"the service has logged errors: {errors}")
    at_term = [{requests[invoice][1] for invoice in invoices} for invoices in paid_after_term(log())]
    check(at_term == [{"200", "hung up"}] * 2, f"each old pod should finish both kinds of charges after TERM: {at_term}")
    namespace.say("each invoice is paid, also those whose charges ran at TERM")
