"""A namespace of the trial's cluster, in which commands run as in a user's shell."""

import shlex
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from pages import ROOT

HERE = Path(__file__).resolve().parent
# The name under which cluster.sh imports the tool's image.
IMAGE = "registry.example/quorlock:1"
# The same image with the programs of the pages' Deployments. run.sh imports it.
APPLICATION_IMAGE = "registry.example/application:1"
COMMAND_SECONDS = 600


class Failure(Exception):
    pass


def check(condition: bool, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


def wait_until(what: str, is_done: Callable[[], bool], seconds: int = 120) -> None:
    end = time.monotonic() + seconds
    while not is_done():
        check(time.monotonic() < end, f"waited {seconds} s in vain until {what}")
        time.sleep(2)


class Namespace:
    def __init__(self, cluster: Path, name: str) -> None:
        """Creates a namespace that admits only pods of the level `restricted`."""
        self.name = name
        self._cluster = cluster
        self._config = cluster / f"kubeconfig-{name}"
        self._config.write_text((cluster / "kubeconfig").read_text())
        self.sh(f"""
            kubectl config set-context --current --namespace {name}
            kubectl create namespace {name}
            kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted
            kubectl wait --for create serviceaccount/default
        """)

    def say(self, text: str) -> None:
        print(f"{self.name}: {text}\n", end="", flush=True)

    def sh(self, script: str, stdin: str = "") -> str:
        """Runs a script in the repository's root, and returns its output. Each of its commands must succeed."""
        inside = [str(HERE / "cluster.sh"), "in", str(self._cluster), "env", f"KUBECONFIG={self._config}"]
        ended = subprocess.run(
            [*inside, "bash", "-e", "-o", "pipefail", "-c", script],
            cwd=ROOT,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )
        check(ended.returncode == 0, f"exit code {ended.returncode} of: {script}\n{ended.stdout}{ended.stderr}")
        return ended.stdout.strip()

    def apply(self, manifest: str) -> None:
        self.sh("kubectl apply -f -", manifest)

    def get(self, objects: str, path: str) -> str:
        return self.sh(f"kubectl get {objects} -o {shlex.quote('jsonpath=' + path)}")

    def events(self, selector: str) -> list[str]:
        """Returns the messages of the events that match a field selector."""
        return self.get(f"events --field-selector {selector}", '{range .items[*]}{.message}{"\\n"}{end}').splitlines()

    def await_ready(self, statefulset: str) -> None:
        """Waits for the pods themselves, because the status of their set can be stale after a deletion."""
        replicas = int(self.get(f"statefulset/{statefulset}", "{.spec.replicas}"))
        ready = '{.items[*].status.conditions[?(@.type=="Ready")].status}'
        wait_until(
            f"the pods of {statefulset} are ready",
            lambda: self.get(f"pods -l app={statefulset}", ready).split() == ["True"] * replicas,
        )

    def replace_pods(self, statefulset: str, command: str) -> None:
        """Runs a command that must replace every pod of a set, and waits until the new ones are ready."""
        pods = (f"pods -l app={statefulset}", "{.items[*].metadata.uid}")
        old = set(self.get(*pods).split())
        self.sh(f"{command}\nkubectl rollout status statefulset/{statefulset}")
        wait_until(f"every pod of {statefulset} is replaced", lambda: old.isdisjoint(self.get(*pods).split()))
        self.await_ready(statefulset)

    def describe(self) -> str:
        """Returns what helps to understand a failure."""
        return self.sh("""
            kubectl get pods
            kubectl get events --field-selector type=Warning --sort-by lastTimestamp | tail -n 15
            for pod in $(kubectl get pods -o name); do kubectl logs "$pod" --all-containers --prefix --tail 6 2>&1 || true; done
        """)
