"""Runs the units of the recipes under `systemd --user`. run.sh provides the namespaces and the nodes.

units.py TOOL [SCENARIO...]
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

TOOL = sys.argv[1]
HERE = Path(__file__).resolve().parent
RECIPES = (HERE / "../../../docs/reference/tool/recipes.md").read_text()
FOLDER = Path("/run/trial")
UNITS = FOLDER / "units"
TEMPORARY = FOLDER / "tmp"
LOG = FOLDER / "log"
ENVIRONMENT = {
    **{name: value for name, value in os.environ.items() if name.startswith("QUORLOCK_") and name != "QUORLOCK_TOOL"},
    "PATH": os.environ["PATH"],
    "HOME": str(FOLDER),
    "TMPDIR": str(TEMPORARY),
    "XDG_RUNTIME_DIR": str(FOLDER),
    # None of the machine's own units may start.
    "SYSTEMD_UNIT_PATH": str(UNITS),
    "SYSTEMD_GENERATOR_PATH": str(FOLDER / "none"),
    "SYSTEMD_ENVIRONMENT_GENERATOR_PATH": str(FOLDER / "none"),
}
WATCHDOG_SECONDS = 3
BEYOND_WATCHDOG = WATCHDOG_SECONDS + 2
SLOW = f"Environment=START_SECONDS={BEYOND_WATCHDOG}"
PATIENCE_SECONDS = 30
STARTED = ["started", "ready"]
TERMINATED = ["SIGTERM", "ended"]


def run(*command: str) -> str:
    return subprocess.check_output(command, env=ENVIRONMENT, text=True, timeout=PATIENCE_SECONDS).strip()


def systemctl(*arguments: str) -> str:
    return run("systemctl", "--user", *arguments)


def until(what: str, is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not is_so():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.1)


def install(name: str, recipe: str, *settings: str, notifies: bool = True, waits: bool = False) -> None:
    """Installs a recipe's unit, with the trial's paths and shorter time limits."""
    text = RECIPES.split(f"# /etc/systemd/system/{recipe}.service\n")[1].split("```")[0]
    text = text.replace("/usr/local/bin/quorlock", f'"{TOOL}"')
    for program in "/opt/scheduler", "/opt/sync.sh":
        text = text.replace(program, f'"{sys.executable}" "{HERE}/service.py"')
    if notifies:
        assert "#Type=notify\n#WatchdogSec=30s" in text, "the recipe has changed"
        text = text.replace("#Type=notify\n#WatchdogSec=30s", f"Type=notify\nWatchdogSec={WATCHDOG_SECONDS}")
    text = text.replace("#ExecReload=", "ExecReload=")
    if waits:
        text = text.replace("--no-wait", "--wait forever")
    lines = [text, "[Service]", f"StandardOutput=append:{LOG}", "LimitCORE=0", "TimeoutStopSec=10", *settings, ""]
    (UNITS / f"{name}.service").write_text("\n".join(lines))
    systemctl("daemon-reload")


def start(name: str, recipe: str, *settings: str, notifies: bool = True) -> None:
    install(name, recipe, *settings, notifies=notifies)
    systemctl("start", name)


def show(name: str, key: str) -> str:
    return systemctl("show", "--value", "--property", key, name)


def expect_state(name: str, state: str) -> None:
    """Waits until the unit is in `state`, which it must reach without a failure or a restart."""
    until(f"{name} to be {state}", lambda: show(name, "ActiveState") in (state, "failed"))
    found = [show(name, key) for key in ("ActiveState", "Result", "NRestarts")]
    assert found == [state, "success", "0"], f"{name}: {found}"


def expect_events(*expected: str) -> None:
    """Waits until the services of all units have done exactly this, in this order."""

    def events() -> tuple[str, ...]:
        return tuple(line.split()[1] for line in LOG.read_text().splitlines() if line.startswith("service "))

    until(str(expected), lambda: len(events()) >= len(expected))
    assert events() == expected, f"{events()} instead of {expected}"


def slow_start() -> None:
    for recipe in "scheduler", "sync":
        LOG.write_text("")
        start(recipe, recipe, SLOW)
        expect_events(*STARTED)
        expect_state(recipe, "active")


def hang() -> None:
    start("first", "scheduler")
    expect_events(*STARTED)
    start("second", "scheduler")
    systemctl("kill", "--kill-who=main", "--signal=USR1", "first")
    expect_events(*STARTED, "SIGABRT", "ended", *STARTED)
    expect_state("second", "active")
    until("the restart as a standby", lambda: show("first", "StatusText") == "standing by")


def crash() -> None:
    """The leader's service is killed, and leaves a worker that ignores TERM."""
    start("first", "scheduler", "Environment=HAS_HUNG_WORKER=1")
    expect_events(*STARTED)
    start("second", "scheduler")
    systemctl("kill", "--kill-who=main", "--signal=USR2", "first")
    expect_events(*STARTED, *STARTED)
    expect_state("second", "active")
    until("the restart as a standby", lambda: show("first", "StatusText") == "standing by")


def skip() -> None:
    start("first", "sync")
    for notifies in False, True:
        start("second", "sync", notifies=notifies)
        expect_state("second", "inactive")
    expect_events(*STARTED)


def wait() -> None:
    start("first", "sync")
    install("second", "sync", f"TimeoutStartSec={WATCHDOG_SECONDS}", SLOW, waits=True)
    systemctl("start", "--no-block", "second")
    time.sleep(BEYOND_WATCHDOG)
    expect_state("second", "activating")
    systemctl("stop", "first")
    expect_events(*STARTED, *TERMINATED, *STARTED)
    expect_state("second", "active")


def take_over() -> None:
    """The standby outlasts the watchdog's period and a cleaning of the temporary folder, and then starts slowly."""
    start("first", "scheduler")
    expect_events(*STARTED)
    start("second", "scheduler", SLOW)
    old_file = TEMPORARY / "old"
    old_file.touch()
    time.sleep(BEYOND_WATCHDOG)
    rule = FOLDER / "age.conf"
    rule.write_text(f"d {TEMPORARY} - - - 1s\n")
    run("systemd-tmpfiles", "--clean", str(rule))
    assert not old_file.exists(), "the cleaner did nothing"
    systemctl("stop", "first")
    expect_events(*STARTED, *TERMINATED, *STARTED)
    time.sleep(BEYOND_WATCHDOG)
    expect_state("second", "active")


def stop() -> None:
    for notifies in False, True:
        LOG.write_text("")
        start("first", "scheduler", notifies=notifies)
        expect_events(*STARTED)
        start("second", "scheduler", notifies=notifies)
        for name in "second", "first":
            systemctl("stop", name)
            expect_state(name, "inactive")
        expect_events(*STARTED, *TERMINATED)
        run(TOOL, "run", "-q", "--no-wait", "scheduler", "--", "true")


def script() -> None:
    """The service runs behind a shell, and its stop outlasts the watchdog's period and the default of --kill-after."""
    shell = f"""sh -c 'cd / && "{sys.executable}" "{HERE}/service.py"; exit'"""
    command = f'ExecStart="{TOOL}" lead --ttl 15s scheduler -- {shell}'
    start("first", "scheduler", "ExecStart=", command, f"Environment=STOP_SECONDS={BEYOND_WATCHDOG}")
    expect_events(*STARTED)
    start("second", "scheduler")
    systemctl("stop", "first")
    expect_state("first", "inactive")
    expect_events(*STARTED, *TERMINATED, *STARTED)


def kill_modes() -> None:
    """The service gets one TERM, whether systemd sends it to every process or only to the tool."""
    service = f'"{sys.executable}" "{HERE}/service.py"'
    for mode in "control-group", "mixed":
        for command in service, f"sh -c 'cd / && {service}; exit'":
            LOG.write_text("")
            lead = f'ExecStart="{TOOL}" lead --ttl 15s scheduler -- {command}'
            start("first", "scheduler", "ExecStart=", lead, f"KillMode={mode}", "Environment=STOP_SECONDS=1")
            expect_events(*STARTED)
            start("second", "scheduler")
            systemctl("stop", "first")
            expect_state("first", "inactive")
            expect_events(*STARTED, *TERMINATED, *STARTED)
            systemctl("stop", "second")


def reload() -> None:
    start("first", "scheduler")
    expect_events(*STARTED)
    start("second", "scheduler")
    systemctl("reload", "first", "second")
    expect_events(*STARTED, "reloaded")
    systemctl("stop", "first")
    expect_events(*STARTED, "reloaded", *TERMINATED, *STARTED)
    expect_state("second", "active")


def child() -> None:
    start("first", "sync", "Environment=HAS_CHILD=1")
    time.sleep(1)
    assert show("first", "ActiveState") == "active", "a child's STOPPING=1 ends the unit"


def strict() -> None:
    # A user manager that cannot apply the setting ignores it, so the unit checks.
    start("first", "scheduler", "ProtectSystem=strict", "UnsetEnvironment=TMPDIR", "ExecStartPre=test ! -w /tmp")
    expect_events(*STARTED)
    time.sleep(BEYOND_WATCHDOG)
    expect_state("first", "active")


def passes(name: str, scenario: Callable[[], None]) -> bool:
    LOG.write_text("")
    try:
        scenario()
    except (AssertionError, subprocess.SubprocessError) as error:
        print(f"{name}: FAILED: {error}\n{LOG.read_text()}", flush=True)
        return False
    finally:
        systemctl("stop", "*.service")
        systemctl("reset-failed")
    print(f"{name}: ok", flush=True)
    return True


def main() -> int:
    functions = slow_start, hang, crash, skip, wait, take_over, stop, script, kill_modes, reload, child, strict
    scenarios = {each.__name__.replace("_", "-"): each for each in functions}
    names = sys.argv[2:] or list(scenarios)
    if not set(names) <= set(scenarios):
        print("the scenarios are:", *scenarios, file=sys.stderr)
        return 64
    UNITS.mkdir()
    TEMPORARY.mkdir()
    for target in "default", "basic":
        (UNITS / f"{target}.target").write_text("[Unit]\n")
    print(systemctl("--version").splitlines()[0], flush=True)
    with LOG.open("a") as log:
        manager = subprocess.Popen(["/lib/systemd/systemd", "--user", "--log-target=console"], env=ENVIRONMENT, stdout=log, stderr=log)
    try:
        until("systemd's socket", lambda: (FOLDER / "systemd/private").exists() or manager.poll() is not None)
        if manager.poll() is not None:
            print(f"systemd: not run: the user manager does not start:\n{LOG.read_text()}", file=sys.stderr)
            return 75
        failed = [name for name in names if not passes(name, scenarios[name])]
        return 1 if failed else 0
    finally:
        manager.kill()


if __name__ == "__main__":
    sys.exit(main())
