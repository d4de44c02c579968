"""The scenarios of the five masters, and of the pods that use them."""

import json
import time

from load import under_load
from namespace import APPLICATION_IMAGE, Namespace, check, wait_until
from pages import KUBERNETES, ROOT, block, fill, inline

CLIENT = "quorlock-client"
PODS = [f"quorlock-{number}" for number in range(5)]
# The recipe's time for replacing a hung leader, and 10 s for a busy kubelet.
TAKEOVER_SECONDS = 80
# Enough for two liveness probes of the recipe.
TWO_PROBES_SECONDS = 25


def first_start(namespace: Namespace) -> None:
    start = time.monotonic()
    namespace.sh(block(KUBERNETES, "sh", "kubectl apply -k"))
    namespace.await_ready("quorlock")
    namespace.say(f"the first start took {time.monotonic() - start:.0f} s")
    events = namespace.events("reason=Unhealthy,involvedObject.name=quorlock-0")
    check(any("restart guard" in event for event in events), f"no failed probe names the restart guard: {events}")


def run_job(namespace: Namespace, name: str) -> list[str]:
    """Runs the CronJob's pod under this name, and returns its log."""
    return namespace.sh(f"""
        kubectl create job {name} --from cronjob/nightly-report >&2
        kubectl wait --for condition=Complete job/{name} --timeout 2m >&2
        kubectl logs job/{name}
        kubectl delete job/{name} --cascade=foreground >&2
    """).splitlines()


def cron_job(namespace: Namespace) -> None:
    runs = ["the report is written" in run_job(namespace, name) for name in ("monday", "monday", "tuesday")]
    check(all(runs), f"of a Job, a later one of the same name and one of another name, these ran: {runs}")
    namespace.say("the CronJob runs once for each job")


def exporter(namespace: Namespace) -> None:
    namespace.sh("kubectl rollout status deployment/quorlock-exporter")
    fetch = "kubectl exec quorlock-0 -c redis -- wget -q -O - http://quorlock-exporter:9654"

    def nodes_up() -> int:
        lines = namespace.sh(f"{fetch}/metrics").splitlines()
        return sum(line.startswith("quorlock_exporter_node_up{") and line.endswith(" 1") for line in lines)

    wait_until("the exporter sees all masters", lambda: nodes_up() == len(PODS), seconds=60)
    namespace.sh(f"{fetch}/healthz")
    namespace.say("the exporter sees all masters")


def leader(namespace: Namespace, after_term: int = 0, seconds: int = 60) -> tuple[str, int]:
    """Waits for a leader of a later term, and returns its pod and that term."""

    def ask() -> tuple[str, int]:
        reply = json.loads(namespace.sh("kubectl exec quorlock-0 -c probe -- quorlock leader --json scheduler || true"))
        return (reply["holder"]["host"], reply["term"]) if reply["holder"] and reply["term"] else ("", 0)

    wait_until(f"a pod leads in a term above {after_term}", lambda: ask()[1] > after_term, seconds)
    return ask()


def apply_lead_recipe(namespace: Namespace) -> None:
    recipe = (ROOT / "deploy/kubernetes/leader.yaml").read_text()
    namespace.apply(fill(recipe, {"example/scheduler": APPLICATION_IMAGE, "/opt/scheduler": "scheduler.sh"}))
    namespace.sh("kubectl rollout status deployment/scheduler --timeout 2m")


def lead_recipe(namespace: Namespace) -> None:
    apply_lead_recipe(namespace)
    pod, term = leader(namespace)
    check_serves_alone(namespace, pod)
    namespace.sh(f"kubectl delete pod/{pod}\nkubectl rollout status deployment/scheduler --timeout 2m")
    successor, _ = leader(namespace, after_term=term)
    check_serves_alone(namespace, successor)
    namespace.say("one pod of the recipe leads, and another after its deletion")


def check_serves_alone(namespace: Namespace, pod: str) -> None:
    def serving() -> list[str]:
        lines = namespace.sh("kubectl logs -l app=scheduler --prefix --tail -1").splitlines()
        return [line.split("/")[1] for line in lines if line.endswith("] serving")]

    wait_until("the service runs", lambda: bool(serving()), seconds=30)
    check(serving() == [pod], f"{pod} leads, but the service was started in {serving()}")


def restarts(namespace: Namespace) -> dict[str, int]:
    """Returns how often the container of each running pod of the recipe was restarted."""
    path = '{range .items[*]}{.metadata.name} {.status.containerStatuses[0].restartCount}{"\\n"}{end}'
    lines = namespace.get("pods -l app=scheduler --field-selector status.phase=Running", path).splitlines()
    return {pod: int(count) for pod, count in map(str.split, lines)}


def failed_liveness_probes(namespace: Namespace, pod: str) -> list[str]:
    return [event for event in namespace.events(f"reason=Unhealthy,involvedObject.name={pod}") if "Liveness" in event]


def await_service(namespace: Namespace, pod: str) -> None:
    ask = f"kubectl exec {pod} -- curl -fs --max-time 2 http://localhost:8080/health || true"
    wait_until(f"the service answers in {pod}", lambda: namespace.sh(ask) == "healthy", seconds=60)


def replace_hung_leader(namespace: Namespace) -> None:
    hung, term = leader(namespace)
    (standby,) = restarts(namespace).keys() - {hung}
    await_service(namespace, hung)
    # Until a probe has passed, the failures during the service's start would count towards the restart.
    time.sleep(TWO_PROBES_SECONDS)
    failed = failed_liveness_probes(namespace, standby)
    check(not failed, f"the probe fails in the standby: {failed}")

    namespace.sh(f"kubectl exec {hung} -- busybox touch /dev/shm/hang")
    start = time.monotonic()
    successor, term = leader(namespace, after_term=term, seconds=TAKEOVER_SECONDS)
    namespace.say(f"a hung leader was replaced after {time.monotonic() - start:.0f} s")
    check(successor == standby, f"{successor} leads again, and not the standby")

    await_service(namespace, standby)
    time.sleep(TWO_PROBES_SECONDS)
    check(leader(namespace) == (standby, term), "the new leader has lost its term")
    counts = restarts(namespace)
    check(counts == {hung: 1, standby: 0}, f"only {hung} should be restarted, and only once: {counts}")


def stand_by_without_nodes(namespace: Namespace) -> None:
    """`lead` answers no probe before it has reached a node, which must not count as a hang."""
    namespace.sh("kubectl delete statefulset/quorlock --cascade=foreground\nkubectl delete pods -l app=scheduler")
    wait_until("two new pods run", lambda: len(restarts(namespace)) == 2)
    time.sleep(TWO_PROBES_SECONDS)
    for pod, count in restarts(namespace).items():
        failed = failed_liveness_probes(namespace, pod)
        check(count == 0 and not failed, f"without nodes, {pod} had {count} restarts, and these failed probes: {failed}")
    namespace.say("pods that start in an outage pass the liveness probe")


def secret(namespace: Namespace) -> str:
    return namespace.sh("kubectl get secret quorlock -o 'jsonpath={.data.password}' | base64 -d")


def accepting(namespace: Namespace, password: str) -> list[str]:
    """Returns the masters that accept a password."""
    return [pod for pod in PODS if namespace.sh(f"kubectl exec {pod} -c redis -- redis-cli AUTH {password}") == "OK"]


def change_password(namespace: Namespace) -> None:
    old = secret(namespace)
    check(accepting(namespace, old) == PODS, "a master refuses the first password")
    with under_load(namespace, "the change of the password", CLIENT):
        namespace.sh(block(KUBERNETES, "sh", "password.sh"))
    check(accepting(namespace, secret(namespace)) == PODS, "a master refuses the new password")
    check(not accepting(namespace, old), "a master accepts the old password")


def lose_all_pods(namespace: Namespace) -> None:
    """The new pods get a Secret that ends with a newline, as one that was made from a file."""
    patch = {"stringData": {"password": secret(namespace) + "\n"}}
    namespace.sh("kubectl patch secret quorlock --patch-file /dev/stdin", json.dumps(patch))
    start = time.monotonic()
    # kubectl can miss the end of a pod, and then waits forever for its successor of the same name.
    namespace.replace_pods("quorlock", "kubectl delete pods -l app=quorlock --wait=false")
    namespace.say(f"the return after the loss of all pods took {time.monotonic() - start:.0f} s")
    check("the report is written" in run_job(namespace, "wednesday"), "a new job does not run")
    check("the report is written" not in run_job(namespace, "monday"), "a job that was done runs again")


def restart(namespace: Namespace) -> None:
    first_start(namespace)
    lead_recipe(namespace)
    before = leader(namespace)
    with under_load(namespace, "the rolling restart", CLIENT):
        namespace.replace_pods("quorlock", inline(KUBERNETES, "kubectl rollout restart"))
    check(leader(namespace) == before, "the leader has lost its term")
    counts = restarts(namespace)
    check(list(counts.values()) == [0, 0], f"a pod of the recipe was restarted: {counts}")


def hung_leader(namespace: Namespace) -> None:
    first_start(namespace)
    apply_lead_recipe(namespace)
    replace_hung_leader(namespace)
    stand_by_without_nodes(namespace)


def password(namespace: Namespace) -> None:
    first_start(namespace)
    cron_job(namespace)
    change_password(namespace)
    exporter(namespace)
    lose_all_pods(namespace)
    exporter(namespace)
