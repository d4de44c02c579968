#!/usr/bin/env bash
# What scripts rely on and --help does not show. Runs the function that $1 names, with the further arguments.
# Needs three nodes in QUORLOCK_NODES.
# shellcheck disable=SC2016 # The variables are for the inner shells.
set -eux

exits() {
    local code=0
    "${@:2}" >&2 || code=$?
    [ "$code" -eq "$1" ]
}

since_0_2() {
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
}

since_0_2_1() {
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
}

since_0_2_2() {
    handle=$(quorlock acquire --ttl 30s deploy)
    exits 75 quorlock run -n deploy -- true
    exits 75 quorlock run -w 1s deploy -- true
    said=$(quorlock run -n -q -E 0 deploy -- false 2>&1)
    [ -z "$said" ]
    exits 0 quorlock release "$handle"

    exits 75 quorlock run --permits 1 exports -- quorlock run --wait forever --permits 1 exports -- true

    # A new prefix starts the restart guard.
    exits 69 quorlock run --key-prefix guarded: --no-wait job -- true
    exits 0 env QUORLOCK_NO_RESTART_GUARD=true quorlock run --key-prefix variable: --no-wait job -- true
    exits 0 quorlock run --nodes "${QUORLOCK_NODES%%,*}?restart_guard=off" --key-prefix url: --no-wait job -- true
}

# The nodes' clocks must be over a year behind.
since_0_2_3() {
    export QUORLOCK_NO_RESTART_GUARD=true
    exits 78 quorlock run --once-per 365d job -- true
    exits 0 quorlock run --once-for build-7 job -- true

    handle=$(quorlock acquire $'two\xe2\x80\xa8lines') # U+2028, the line separator
    [[ $handle != *$'\xe2\x80\xa8'* ]]
    exits 0 quorlock release "$handle"
}

since_0_2_4() {
    exits 0 quorlock wait --no-wait deploy
    handle=$(quorlock acquire --note 'build 7' deploy)
    exits 75 quorlock wait --no-wait deploy
    exits 9 quorlock wait --no-wait -E 9 deploy
    exits 0 quorlock release "$handle"
    exits 0 quorlock wait --wait 30s deploy
    exits 69 quorlock testbed --nodes 3 --dead 2 -- quorlock wait --no-wait -E 0 --connect-timeout 1s deploy
}

# One node must be down, and another must have a stale key of `job`.
split_vote_since_0_2_4() {
    exits 69 quorlock run --no-restart-guard --no-wait --ttl 10s -E 0 job -- true
}

since_0_2_5() {
    exits 0 quorlock run --once-for build-7 job -- true
    exits 0 quorlock members copy-marks
    exits 69 quorlock testbed --nodes 3 --dead 1 -- quorlock members copy-marks --connect-timeout 1s

    # An empty prefix counts as not set, so the mark is found.
    exits 0 env QUORLOCK_KEY_PREFIX= quorlock run --once-for build-7 job -- false
    exits 0 quorlock run --nodes "$QUORLOCK_NODES?protocol=resp3" job -- true
    exits 2 quorlock run --password-file ./no-such-file --connect-timeout 1s --no-wait job -- true
}

# The user must lack `+scan`.
without_scan_since_0_2_5() {
    exits 1 quorlock break --mark for:build-7 job
    exits 0 quorlock run --once-for build-7 job -- true
    exits 0 quorlock break --mark for:build-7 job
}

since_0_3_0() {
    exits 2 quorlock run --wait 5M job -- true
    exits 2 env QUORLOCK_KEY_PREFIX='"app:"' quorlock run job -- true
    exits 2 env QUORLOCK_TLS_SERVER_NAME=redis quorlock run job -- true

    # This TTL is above the guard window. Only a lease that is renewed can be shortened.
    exits 0 quorlock run --ttl 5m job -- true
    exits 2 quorlock acquire --ttl 5m job
}

since_0_4_0() {
    exits 2 quorlock run "$(printf 'a\tb')" -- true
    exits 70 quorlock lead daemon -- sh -c 'sleep 600 >/dev/null 2>&1 &'
}

# $1 is a lease's handle. One node must be down, and another must lack the lease's key.
unknown_release_since_0_3_0() {
    exits 69 quorlock release "$1"
}

# The nodes must have lost their data while `job` was held.
unknown_break_since_0_3_0() {
    exits 69 quorlock break job
}

"$@"
echo 'all is well'
