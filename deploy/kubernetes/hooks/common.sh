# shellcheck shell=sh
# What both stop hooks need. They set `port`, that of the local server.
#
#   REDISCLI_AUTH   the servers' password
#   SENTINEL_USER   the sentinels' user, if it differs from the servers'
#   SENTINEL_AUTH   the sentinels' password, if it differs; empty for none
#   REDIS_CLI       the client with its options, such as `redis-cli --tls --cacert /tls/ca.crt`
#   QUORLOCK_NODES  if set, the hook runs `quorlock status` after the failover, so the container needs the tool

: "${REDIS_CLI:=$(command -v redis-cli || command -v valkey-cli)}"

fail() {
    echo "$0: $*" >&2
    exit 1
}

# ask HOST PORT COMMAND...
ask() (
    host=$1 at=$2
    shift 2
    # shellcheck disable=SC2086 # REDIS_CLI may have options.
    timeout 5 $REDIS_CLI -h "$host" -p "$at" "$@" </dev/null | tr -d '\r'
)

server() {
    ask 127.0.0.1 "${port:?}" "$@"
}

role() {
    server ROLE | sed -n 1p
}

# Prints the host and the port of each replica that is in sync.
replicas() {
    server INFO replication | sed -n 's/^slave[0-9]*:ip=\([^,]*\),port=\([0-9]*\),state=online.*/\1 \2/p'
}

# Ends the hook unless the server is a master that a replica can replace.
require_master() {
    reply=$(role)
    [ "$reply" != slave ] || exit 0
    [ "$reply" = master ] || fail "the server on port $port does not tell its role: $reply"
    [ -n "$(replicas)" ] || fail "no replica is in sync, so the master stops without a failover"
}

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
    end=$(($(date +%s) + $1))
    shift
    until "$@"; do
        [ "$(date +%s)" -lt "$end" ] || return 1
        sleep 0.05
    done
}

# Keeps the old master up, so that a client can ask it whether the new master has every write. `status` is such a client. It is
# repeated, because it proves nothing before a majority of the sentinels or masters names the new master.
linger() {
    for _ in 1 2 3 4 5; do
        sleep 1
        if [ -n "${QUORLOCK_NODES:-}" ]; then
            timeout 5 quorlock status --quiet >/dev/null || true
        fi
    done
}
