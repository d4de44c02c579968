#!/bin/sh
# Starts a container of chart.yaml, with the servers' default timeouts.
#
#   start.sh shard | member | sentinel
set -eu
name=$(hostname).redis
settings="dir /data
appendonly yes
appendfsync always
requirepass $REDISCLI_AUTH
masterauth $REDISCLI_AUTH"

case $1 in
shard)
    echo "$settings" >/data/redis.conf
    exec redis-server /data/redis.conf --cluster-enabled yes --cluster-announce-ip "$POD_IP"
    ;;
member)
    if [ ! -e /data/redis.conf ]; then
        printf '%s\n' "$settings" "replica-announce-ip $name" >/data/redis.conf
        [ "$name" = redis-0.redis ] || echo 'replicaof redis-0.redis 6379' >>/data/redis.conf
    fi
    exec redis-server /data/redis.conf
    ;;
sentinel)
    # A sentinel does not start while a name in its file is unknown.
    for pod in 0 1 2; do
        until timeout 2 redis-cli -h "redis-$pod.redis" PING; do sleep 1; done
    done
    [ -e /data/sentinel.conf ] || cat >/data/sentinel.conf <<END
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel announce-ip $name
sentinel monitor mymaster redis-0.redis 6379 2
sentinel auth-pass mymaster $REDISCLI_AUTH
END
    exec redis-server /data/sentinel.conf --sentinel
    ;;
esac
