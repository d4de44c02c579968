#!/bin/sh
# The preStop hook of a cluster's server: hands a master's slots to a replica, without a restart guard.
#
#   cluster-prestop.sh [PORT]
#
# common.sh lists the variables.
set -eu
port=${1:-6379}
# shellcheck source-path=SCRIPTDIR source=common.sh
. "$(dirname "$0")/common.sh"

is_replica() {
    [ "$(role)" = slave ]
}

hand_over() {
    # Each replica gets a second attempt, because two shards' elections can collide.
    { replicas && replicas; } | while read -r heir heir_port; do
        ask "$heir" "$heir_port" CLUSTER FAILOVER
        # The servers give an attempt up after 5 s.
        if within 7 is_replica; then break; fi
    done
    is_replica
}

require_master
hand_over || fail "no replica has taken over"
linger
