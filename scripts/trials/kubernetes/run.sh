#!/usr/bin/env bash
# `make trial NAME=kubernetes`: starts a one-node Kubernetes, runs trial.py on it, and removes it.
#
#   scripts/trials/kubernetes/run.sh [SCENARIO...]     by default, all scenarios of trial.py
#
# QUORLOCK_TOOL names a built tool; by default, one is built. The packages stay in target/tools/kubernetes.
# Exits with 75, and says why, if this machine cannot run the cluster.
set -euo pipefail
cd "$(dirname "$0")/../../.."
PATH=$PATH:$PWD/target/tools/bin:/usr/sbin

not_run() {
    echo "kubernetes: not run: $*" >&2
    exit 75
}

[ "$(id -u)" -eq 0 ] || not_run 'only root can start a kubelet'
for name in cpu cpuacct cpuset memory devices freezer blkio pids name=systemd; do
    group=$(sed -n "s/^[0-9]*:$name://p" /proc/self/cgroup)
    [[ -n $group && -w /sys/fs/cgroup/${name#name=}$group ]] ||
        not_run "the cluster needs cgroup v1, with a writable hierarchy for $name alone"
done
for program in apt-get curl dpkg micromamba ip nsenter unshare pgrep openssl python3; do
    command -v "$program" >/dev/null || not_run "$program is missing"
done
unshare --net --mount --pid --cgroup --fork true || not_run 'this root may not create namespaces, as in an unprivileged container'
[ "$(nproc)" -ge 2 ] || not_run 'the pods request more than one processor'
scripts/setup
command -v redis-server >/dev/null || not_run 'redis-server is missing'

# With an example, this is the build that the tests share.
"${CARGO:-cargo}" build --quiet --example service --bin quorlock --workspace --features tested
built=${CARGO_TARGET_DIR:-target}/debug
: "${QUORLOCK_TOOL:=$built/quorlock}"

# Not in TMPDIR: containerd's layers need a disk, and its sockets a short path.
folder=$(mktemp -d /tmp/quorlock-kubernetes.XXXXXX)
clean_up() {
    trap '' INT TERM HUP
    [ ! -e "$folder/cluster" ] || scripts/trials/kubernetes/cluster.sh down "$folder/cluster"
    rmdir "$folder"
}
trap clean_up EXIT
trap 'exit 130' INT TERM HUP

if ! Q=$QUORLOCK_TOOL TOOLS=$PWD/target/tools/kubernetes scripts/trials/kubernetes/cluster.sh up "$folder/cluster"; then
    tail -n 5 "$folder"/cluster/log/* >&2
    exit 1
fi
scripts/trials/kubernetes/cluster.sh image "$folder/cluster" registry.example/application:1 \
    "$built/examples/service" scripts/trials/kubernetes/scheduler.sh "$(command -v curl)" target/tools/kubernetes/debian/bin/busybox
# In the background, so that a signal does not wait for the trial's end. Without its cluster, the trial ends by itself.
python3 -B scripts/trials/kubernetes/trial.py "$folder/cluster" "$@" &
wait "$!"
echo "kubernetes: passed in $SECONDS s"
