#!/bin/sh
# Grows a cluster from three shards to four, and keeps each partition's slots on different shards.
# A, B and C are the masters (host:port) of an evenly split cluster, in the order of their slots. NEW is an
# empty server. `quorlock` must be configured for this cluster.
set -e
: "${A:?}" "${B:?}" "${C:?}" "${NEW:?}"
cluster() { redis-cli -h "${1%:*}" -p "${1##*:}" CLUSTER "$2"; }
settle() {
    until redis-cli --cluster check "$NEW" >/dev/null && quorlock status -q --all >/dev/null; do sleep 1; done
}
move() {
    settle
    redis-cli --cluster reshard "$A" --cluster-slots "$1" --cluster-yes \
        --cluster-from "$(cluster "$2" MYID)" --cluster-to "$(cluster "$3" MYID)"
}

redis-cli --cluster add-node "$NEW" "$A"
for master in "$A" "$B" "$C"; do
    until cluster "$master" NODES | grep -q "$(cluster "$NEW" MYID)"; do sleep 1; done
done
until cluster "$NEW" INFO | grep -q cluster_state:ok; do sleep 1; done
move 4096 "$A" "$NEW" # NEW has 0-4095
move 2731 "$B" "$A"   # A has 4096-8191
move 1365 "$C" "$B"   # B has 8192-12287, and C the rest
settle
