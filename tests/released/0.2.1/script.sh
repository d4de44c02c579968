#!/usr/bin/env bash
# What a script of 0.2.1 relies on, beyond that of 0.2, and --help does not show. Needs three nodes in QUORLOCK_NODES.
# shellcheck disable=SC2016 # The variables are for the inner shells.
set -eux

exits() {
    local code=0
    "${@:2}" >&2 || code=$?
    [ "$code" -eq "$1" ]
}

exits 0 quorlock run job -- sh -c '[ "$QUORLOCK_READ_TOKEN" -gt 0 ]'
exits 0 quorlock run --shared catalog -- sh -c '[ -z "$QUORLOCK_FENCING_TOKEN" ] && [ "$QUORLOCK_READ_TOKEN" -gt 0 ]'
exits 0 quorlock run --permits 1 exports -- sh -c '[ "$QUORLOCK_PERMIT" = 0 ] && [ "$QUORLOCK_FENCING_TOKEN" -gt 0 ]'
exits 0 quorlock run --hide-nodes job -- sh -c '[ -z "$QUORLOCK_NODES" ]'
exits 75 quorlock run job -- quorlock run --wait forever job -- true

exits 0 quorlock run --once-per year --tz UTC job -- sh -c 'echo "$QUORLOCK_PERIOD" | grep -Ex "[0-9]{4}"'
exits 9 quorlock run --once-per year --tz UTC -E 9 job -- true
exits 0 quorlock run --once-for build-7 job -- sh -c '[ "$QUORLOCK_PERIOD" = build-7 ]'
exits 0 quorlock run --once-for build-7 job -- false
exits 7 quorlock run --once-for build-8 --attempts 1 job -- sh -c 'exit 7'
exits 75 quorlock run --once-for build-8 --attempts 1 job -- true

exported=$(quorlock acquire --export --permits 1 imports)
eval "$exported"
[ "$QUORLOCK_PERMIT" = 0 ]
[ "$QUORLOCK_READ_TOKEN" -gt 0 ]
exits 78 quorlock run --no-wait imports -- true
exits 0 quorlock release

exits 2 quorlock hold job </dev/null
coproc quorlock hold job
holder=$COPROC_PID input=${COPROC[1]}
read -r event <&"${COPROC[0]}"
[[ $event == *'"event":"acquired"'* ]]
exits 75 quorlock run --no-wait job -- true
exec {input}>&-
wait "$holder"
echo 'all is well'
