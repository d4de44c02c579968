#!/bin/sh
# The preStop hook of a Sentinel group's server: hands a master's role to a replica, without a restart guard.
#
#   sentinel-prestop.sh NAME [PORT [SENTINEL_PORT [SENTINEL_HOST]]]
#
# common.sh lists the variables. Valkey's COORDINATED is not used, because it can leave the old master paused, which
# then gives no proof.
set -eu
name=${1:?the name under which the sentinels monitor the master}
port=${2:-6379} sentinel_port=${3:-26379} sentinel_host=${4:-127.0.0.1}
# shellcheck source-path=SCRIPTDIR source=common.sh
. "$(dirname "$0")/common.sh"

sentinel() (
    export REDISCLI_AUTH="${SENTINEL_AUTH-${REDISCLI_AUTH:-}}"
    [ -n "$REDISCLI_AUTH" ] || unset REDISCLI_AUTH
    ask "$sentinel_host" "$sentinel_port" ${SENTINEL_USER:+--user "$SENTINEL_USER"} SENTINEL "$@"
)

# Sets `named` to the master's host and port. Fails if the sentinel replies anything else.
read_master() {
    named=$(sentinel GET-MASTER-ADDR-BY-NAME "$name" | tr '\n' ' ')
    echo "$named" | grep -Eq '^[^ ]+ [0-9]+ $'
}

is_replaced() {
    read_master && [ "$named" != "$old" ]
}

# A sentinel refuses while it finishes an earlier failover, or has no news of a restarted replica. Writes go on between the attempts.
begin_fail_over() {
    # After that earlier failover, another one would hit the new master, which is not paused.
    if is_replaced; then return 0; fi
    reply=$(server CLIENT PAUSE 15000 WRITE)
    [ "$reply" = OK ] || fail "writes cannot be paused: $reply"
    reply=$(sentinel FAILOVER "$name")
    [ "$reply" != OK ] || return 0
    server CLIENT UNPAUSE >/dev/null
    sleep 1
    return 1
}

resume() {
    server CLIENT UNPAUSE
    server CONFIG SET repl-ping-replica-period "$ping_period"
} >/dev/null

require_master
read_master || fail "the sentinel names no master for $name: $named"
old=$named

ping_period=$(server CONFIG GET repl-ping-replica-period | sed -n 2p)
trap resume EXIT
trap 'exit 1' INT TERM
# Even a paused master pings its replicas. A ping after the promotion would be a write that the new master lacks.
server CONFIG SET repl-ping-replica-period 1000000 >/dev/null

within 15 begin_fail_over || fail "the sentinel refuses the failover: $reply"
within 10 is_replaced || fail "no replica has taken over"
# The sentinels would demote the old master only after several seconds, which is too late for the proof.
# shellcheck disable=SC2086 # A host and a port.
server REPLICAOF $named
resume
trap - EXIT
[ "$(role)" = slave ] || fail "the old master has not become a replica"
# As a sentinel would do, so that a server that keeps its file returns as a replica.
server CONFIG REWRITE >/dev/null
linger
