"""The scenarios of the stop hooks: a rolling restart of a cluster, and of a Sentinel group."""

import re
from textwrap import indent

from load import under_load
from namespace import HERE, Namespace, check, wait_until
from pages import KUBERNETES, block, fill, inline, only

SENTINEL = """- <<: *server
  name: sentinel
  command: [sh, /chart/start.sh, sentinel]
  lifecycle: {preStop: {exec: {command: [sh, -c, STOP_HOOK]}}}
  readinessProbe: {tcpSocket: {port: 26379}, periodSeconds: 3}"""


def nested(text: str, depth: int) -> str:
    """Indents YAML for a placeholder that is itself indented."""
    return indent(text, " " * depth).strip()


def install(namespace: Namespace, url: str, replicas: int, kind: str, lifecycle: str, sidecar: str = "") -> None:
    namespace.sh(f"""
        kubectl create secret generic quorlock --from-literal=password="$(openssl rand -hex 24)"
        kubectl create configmap chart --from-file=scripts/trials/kubernetes/start.sh
        {block(KUBERNETES, "sh", "quorlock-hooks")}
    """)
    values = {
        "NODES_URL": url,
        "REPLICAS": str(replicas),
        "KIND": kind,
        "PUBLISH": inline(KUBERNETES, "publishNotReadyAddresses"),
        "GRACE_PERIOD": inline(KUBERNETES, "terminationGracePeriodSeconds"),
        "LIFECYCLE": nested(lifecycle, 10),
        "SIDECAR": nested(sidecar, 8),
    }
    namespace.apply(fill((HERE / "chart.yaml").read_text(), values))


def restart(namespace: Namespace) -> None:
    with under_load(namespace, "the rolling restart", "client"):
        namespace.replace_pods("redis", "kubectl rollout restart statefulset/redis")
    failed = namespace.events("reason=FailedPreStopHook")
    check(not failed, f"a stop hook has failed: {failed}")


def cluster(namespace: Namespace) -> None:
    # The page has this hook's command in a comment.
    lifecycle = block(KUBERNETES, "yaml", "/hooks/")
    first = only(re.findall(r"\[.*\] # or ", lifecycle), "alternative hook")
    url = "redis-cluster://redis-0.redis:6379?node=redis-1.redis:6379&node=redis-2.redis:6379"
    install(namespace, url, 6, "shard", fill(lifecycle, {first: ""}))

    def addresses() -> list[str]:
        return namespace.get("pods --field-selector status.phase=Running", "{.items[*].status.podIP}").split()

    wait_until("all servers run", lambda: len(addresses()) == 6)
    servers = " ".join(f"{address}:6379" for address in addresses())
    namespace.sh(f"kubectl exec redis-0 -- redis-cli --cluster create {servers} --cluster-replicas 1 --cluster-yes")
    namespace.await_ready("redis")
    restart(namespace)


def sentinel(namespace: Namespace) -> None:
    url = "redis-sentinel://redis-0.redis:26379?sentinelServiceName=mymaster&node=redis-1.redis:26379&node=redis-2.redis:26379"
    sidecar = fill(SENTINEL, {"STOP_HOOK": inline(KUBERNETES, "sleep ")})
    install(namespace, url, 3, "member", block(KUBERNETES, "yaml", "/hooks/"), sidecar)
    namespace.await_ready("redis")

    def knows_all(pod: int) -> bool:
        info = namespace.sh(f"kubectl exec redis-{pod} -c sentinel -- env -u REDISCLI_AUTH redis-cli -p 26379 INFO sentinel")
        return "slaves=2,sentinels=3" in info

    wait_until("each sentinel knows the group", lambda: all(knows_all(pod) for pod in range(3)))
    restart(namespace)
