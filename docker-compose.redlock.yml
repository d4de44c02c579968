# Five independent Redis masters, to try and test quorlock.
#
#   docker compose -f docker-compose.redlock.yml up -d
#   docker compose -f docker-compose.redlock.yml --profile observability up -d     also Prometheus, Grafana, and quorlock exporter
#   docker compose -f docker-compose.redlock.yml --profile observability down -v
#   docker compose -f docker-compose.redlock.yml --profile sentinel up -d sentinel     a Sentinel group instead
#   docker compose -f docker-compose.redlock.yml --profile cluster up -d cluster       a cluster instead
#
# Works with docker-compose 1.29 or newer and with docker compose (v2), neither of which needs a `version` here.
# scripts/compose-test uses a project name of its own, and removes what it started.
#
# The five nodes have no replication: a lock counts when a quorum of them grants it.

x-redis: &redis
  image: ${QUORLOCK_REDIS_IMAGE:-redis:7.4-alpine}
  command:
    - redis-server
    # A node that restarts without a lock could help a second client to it. So every write goes to the append-only file...
    - --appendonly
    - "yes"
    # ...and is on disk before it is acknowledged. `everysec`, the default, loses the locks of about a second in a crash.
    - --appendfsync
    - always
    # With an append-only file, a start reads no snapshots: they would only cost forks and disk.
    - --save
    - ""
    # A node without memory must refuse new locks (for clients, a fault), and not evict held ones.
    - --maxmemory-policy
    - noeviction
    # Less than half of mem_limit, because a rewrite of the append-only file can need as much again. So the node refuses locks
    # before the kernel would kill it.
    - --maxmemory
    - 100mb
    # Builds of distributions have protected mode on, and then refuse connections over a published port. The ports below admit
    # only this machine's loopback.
    - --protected-mode
    - "no"
    - --dir
    - /data
  # Restarts a node after a crash or a restart of the engine, with all its locks. A node stopped by hand stays stopped, so that
  # a test can remove it.
  restart: unless-stopped
  # A first process that reaps processes of health checks.
  init: true
  mem_limit: 256m
  pids_limit: 100
  logging: &logging
    driver: json-file
    options:
      max-size: 10m
      max-file: "3"
  read_only: true
  # The image starts as root, gives /data to the user redis, and becomes that user. Newer images then drop the other capabilities
  # (SETPCAP). KILL lets the first process pass on the signal to stop.
  cap_drop: [ALL]
  cap_add: [CHOWN, DAC_OVERRIDE, KILL, SETGID, SETPCAP, SETUID]
  # Time for redis to close its append-only file.
  stop_grace_period: 10s
  healthcheck:
    # redis-cli also exits with 0 if the answer is an error, such as LOADING.
    test: ["CMD-SHELL", "[ \"$$(redis-cli ping)\" = PONG ]"]
    interval: 2s
    timeout: 3s
    retries: 5

# The nodes have no password, so their ports are on loopback only. With a shared volume, nodes would fail together.
services:
  redis1:
    <<: *redis
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["redis1-data:/data"]
  redis2:
    <<: *redis
    ports: ["127.0.0.1:6382:6379"]
    volumes: ["redis2-data:/data"]
  redis3:
    <<: *redis
    ports: ["127.0.0.1:6383:6379"]
    volumes: ["redis3-data:/data"]
  redis4:
    <<: *redis
    ports: ["127.0.0.1:6384:6379"]
    volumes: ["redis4-data:/data"]
  redis5:
    <<: *redis
    ports: ["127.0.0.1:6385:6379"]
    volumes: ["redis5-data:/data"]

  # The servers of a group or a cluster announce their addresses to clients. In one container, with the same ports inside and outside,
  # 127.0.0.1 is right for all.

  # redis-sentinel://127.0.0.1:26391?sentinelServiceName=quorlock
  sentinel:
    <<: *redis
    profiles: [sentinel]
    user: "999"
    ports: ["127.0.0.1:6391-6393:6391-6393", "127.0.0.1:26391-26393:26391-26393"]
    volumes: ["sentinel-data:/data"]
    entrypoint: [sh, -c]
    command:
      - |
        cd /data
        # The servers rewrite their files at each failover, so these are written only once.
        for port in 6391 6392 6393; do
          [ -f $$port.conf ] || if [ $$port = 6391 ]; then :; else echo "replicaof 127.0.0.1 6391"; fi >$$port.conf
          [ -f 2$$port.conf ] || printf 'sentinel %s\n' "monitor quorlock 127.0.0.1 6391 2" "down-after-milliseconds quorlock 2000" >2$$port.conf
          redis-server $$port.conf --port $$port --protected-mode no --dbfilename $$port.rdb &
          redis-server 2$$port.conf --sentinel --port 2$$port --protected-mode no &
        done
        wait
    healthcheck:
      test: ["CMD-SHELL", "case $$(redis-cli -p 26391 info sentinel) in *status=ok*slaves=2,sentinels=3*) ;; *) exit 1 ;; esac"]
      interval: 2s
      timeout: 3s
      retries: 15
  # redis-cluster://127.0.0.1:6401
  cluster:
    <<: *redis
    profiles: [cluster]
    user: "999"
    ports: ["127.0.0.1:6401-6406:6401-6406"]
    volumes: ["cluster-data:/data"]
    entrypoint: [sh, -c]
    command:
      - |
        cd /data
        for port in 6401 6402 6403 6404 6405 6406; do
          redis-server --port $$port --protected-mode no --dbfilename $$port.rdb --cluster-enabled yes --cluster-config-file $$port.conf \
            --cluster-announce-ip 127.0.0.1 --cluster-node-timeout 2000 --cluster-require-full-coverage no \
            --cluster-link-sendbuf-limit 4mb &
          until [ "$$(redis-cli -p $$port ping 2>&1)" = PONG ]; do :; done
          servers="$$servers 127.0.0.1:$$port"
        done
        [ -f created ] || { redis-cli --cluster create $$servers --cluster-replicas 1 --cluster-yes && : >created; }
        wait
    healthcheck:
      test: ["CMD-SHELL", "[ -f /data/created ] && case $$(redis-cli -p 6401 cluster info) in *cluster_state:ok*) ;; *) exit 1 ;; esac"]
      interval: 2s
      timeout: 3s
      retries: 15

  # Build the tool first: make binary. Its page is at http://127.0.0.1:9654/.
  exporter:
    profiles: [observability]
    image: ${QUORLOCK_EXPORTER_IMAGE:-debian:stable-slim}
    command: ["/quorlock", "exporter", "--listen", "0.0.0.0:9654"]
    environment:
      QUORLOCK_NODES: redis://redis1:6379,redis://redis2:6379,redis://redis3:6379,redis://redis4:6379,redis://redis5:6379
    volumes:
      - type: bind
        source: ${QUORLOCK_BINARY:-./target/release/quorlock}
        target: /quorlock
        read_only: true
    # Prometheus, too: it shares this container's network.
    ports: ["127.0.0.1:9654:9654", "127.0.0.1:9090:9090"]
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    mem_limit: 64m
    pids_limit: 200
    init: true
    logging: *logging
  prometheus:
    profiles: [observability]
    image: ${QUORLOCK_PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    # So that the configuration finds the exporter at 127.0.0.1, as it does without containers. To scrape programs as well, replace
    # their address in deploy/prometheus/prometheus.yml.
    network_mode: service:exporter
    volumes: ["./deploy/prometheus:/etc/prometheus:ro", "prometheus-data:/prometheus"]
    restart: unless-stopped
    cap_drop: [ALL]
    mem_limit: 512m
    pids_limit: 200
    init: true
    logging: *logging
  # Without a password, so on loopback only: http://127.0.0.1:3000/.
  grafana:
    profiles: [observability]
    image: ${QUORLOCK_GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/quorlock.json
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/quorlock.json:/var/lib/grafana/dashboards/quorlock.json:ro
    ports: ["127.0.0.1:3000:3000"]
    restart: unless-stopped
    cap_drop: [ALL]
    mem_limit: 512m
    pids_limit: 200
    init: true
    logging: *logging

volumes:
  redis1-data:
  redis2-data:
  redis3-data:
  redis4-data:
  redis5-data:
  sentinel-data:
  cluster-data:
  prometheus-data:
