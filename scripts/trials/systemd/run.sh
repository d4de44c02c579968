#!/usr/bin/env bash
# `make trial NAME=systemd`: runs units.py in namespaces and a cgroup of its own, so that it cannot touch the machine's systemd.
#
#   scripts/trials/systemd/run.sh [SCENARIO...]     by default, all scenarios of units.py
#
# QUORLOCK_TOOL names a built tool; by default, one is built. Exits with 75, and says why, if this machine cannot run the trial.
set -euo pipefail
cd "$(dirname "$0")/../../.."
PATH=$PATH:$PWD/target/tools/bin

not_run() {
    echo "systemd: not run: $*" >&2
    exit 75
}

[ "$(uname)" = Linux ] || not_run 'systemd needs Linux'
[ "$(id -u)" -eq 0 ] || not_run 'only root can give systemd a cgroup and mounts of its own'
for program in findmnt unshare python3; do
    command -v "$program" >/dev/null || not_run "$program is missing"
done
isolated=(unshare --mount --pid --cgroup --mount-proc --kill-child)
"${isolated[@]}" true || not_run 'this root may not create namespaces, as in an unprivileged container'
hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || not_run 'cgroup v2 is not mounted'
parent=$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)
[ -w "$parent" ] || not_run "the cgroup $parent is read-only"
scripts/setup systemd || not_run 'systemd or Redis is missing'

if [ -z "${QUORLOCK_TOOL:-}" ]; then
    # With an example, this is the build that the tests share.
    "${CARGO:-cargo}" build --quiet --example worker --bin quorlock --workspace --features tested
    QUORLOCK_TOOL=${CARGO_TARGET_DIR:-target}/debug/quorlock
fi
tool=$(realpath "$QUORLOCK_TOOL")

group=$(mktemp -d "$parent/quorlock-systemd.XXXXXX")
clean_up() {
    trap '' INT TERM HUP
    # All processes and files of the trial end with its namespaces.
    { jobs -pr | xargs -r kill -KILL && wait; } 2>/dev/null || true
    while grep -q 'populated 1' "$group/cgroup.events"; do sleep 0.1; done
    find "$group" -depth -type d -delete
}
trap clean_up EXIT
trap 'exit 130' INT TERM HUP

# In the background, so that a signal does not wait for the trial's end.
(
    echo "$BASHPID" >"$group/cgroup.procs"
    exec "${isolated[@]}" sh -ec '
        mount -t tmpfs tmpfs /run
        mount -t tmpfs tmpfs /dev/shm
        mount -t tmpfs tmpfs /sys/fs/cgroup
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        # Without /run/systemd/system, a user manager refuses to start.
        mkdir -p /run/systemd/system /run/trial
        TMPDIR=/run/trial exec "$@"' sh "$tool" testbed -q -- python3 -B scripts/trials/systemd/units.py "$tool" "$@"
) &
wait "$!"
echo "systemd: passed in $SECONDS s"
