#!/bin/sh
# Stands for the service of the leader's recipe. It starts slowly, and then answers at /health on port 8080.
# Once /dev/shm/hang exists, it acts as if deadlocked: it accepts connections without answering, and ignores TERM.
set -eu
echo serving
# Long enough for two failed liveness probes, and shorter than the 30 s that the recipe allows.
sleep 25
echo healthy >/dev/shm/health
busybox httpd -f -p 8080 -h /dev/shm &
server=$!

until [ -e /dev/shm/hang ]; do sleep 0.2; done
# The directory outlives the container.
busybox rm /dev/shm/hang
trap '' TERM
kill -STOP "$server"
exec sleep infinity
