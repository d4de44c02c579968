#!/usr/bin/env bash
# What a script of 0.2 relies on and --help does not show. Needs three nodes in QUORLOCK_NODES.
# shellcheck disable=SC2016 # The variables are for the inner shells.
set -eux

exits() {
    local code=0
    "${@:2}" >&2 || code=$?
    [ "$code" -eq "$1" ]
}

exits 7 quorlock run job -- sh -c 'exit 7'
exits 0 quorlock run job -- sh -c '[ "$QUORLOCK_RESOURCE" = job ] && [ "$QUORLOCK_FENCING_TOKEN" -gt 0 ]'
exits 0 quorlock run --once-per 365d job -- sh -c 'date --date "${QUORLOCK_PERIOD:?}"'
exits 0 quorlock run --once-per 365d job -- false
exits 9 quorlock run --once-per 365d -E 9 job -- true
exits 2 quorlock run --ttl soon job -- true
exits 126 quorlock run job -- /dev/null
exits 127 quorlock run job -- ./no-such-command
exits 143 quorlock run job -- sh -c 'kill -TERM $$'
exits 1 quorlock leader job
exits 1 quorlock doctor --strict
exits 69 env QUORLOCK_REDIS_SERVER=/dev/null quorlock testbed -- true
exits 69 quorlock testbed --nodes 3 --dead 2 -- quorlock run --connect-timeout 1s job -- true
exits 78 quorlock run --nodes "${QUORLOCK_NODES%%,*}" --connect-timeout 3s job -- true
exits 71 sh -c 'quorlock status >/dev/full'
QUORLOCK_LOG=quorlock=debug quorlock --json run job -- true 2>&1 | grep '"level":"debug"' >&2

exported=$(quorlock acquire --export deploy)
eval "$exported"
[ "$QUORLOCK_RESOURCE" = deploy ]
[ "$QUORLOCK_FENCING_TOKEN" -gt 0 ]
exits 75 quorlock run --wait 3s deploy -- true
exits 0 quorlock extend
exits 0 quorlock release "$QUORLOCK_HANDLE"
exits 79 quorlock extend
echo 'all is well'
