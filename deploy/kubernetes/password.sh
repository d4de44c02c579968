#!/bin/sh
# Changes the password of the masters of masters.yaml, in kubectl's current namespace, while locks are held.
#
#   password.sh begin <FILE    the masters accept the password in FILE beside the old one, and the Secret gets it
#   password.sh finish         the masters accept only the Secret's password, and close all connections
#
# Between the two, every client must get the new password. A master that restarts meanwhile accepts only the new one.
# Either step can be repeated after a failure. Passwords travel on standard input, because audit logs record a command's arguments.
set -eu

fail() {
    echo "$0: $*" >&2
    exit 1
}

# Drops a final line break, as the servers and the clients do.
trimmed() {
    sed "s/$(printf '\r')\$//"
}

# ask POD COMMAND...: runs a command on a master, with the Secret's password. The input is the command's last argument.
ask() {
    pod=$1
    shift
    # shellcheck disable=SC2016 # For the pod's shell.
    { printf '%s\n' "$current" && cat; } |
        kubectl exec -i "$pod" -c redis -- sh -c 'IFS= read -r auth; REDISCLI_AUTH=$auth exec redis-cli -e -x "$@"' sh "$@" >/dev/null ||
        fail "$pod has not run '$*'. If it refuses the Secret's password, delete the pod. Then repeat this step"
}

begin() {
    new=$(trimmed)
    [ -n "$new" ] || fail "the input has no password"
    for pod in $pods; do
        printf '>%s' "$new" | ask "$pod" ACL SETUSER default
    done
    printf '{"data": {"password": "%s"}}' "$(printf %s "$new" | base64 | tr -d '\n')" |
        kubectl patch secret quorlock --patch-file /dev/stdin
}

finish() {
    for pod in $pods; do
        mounted=$(kubectl exec "$pod" -c probe -- cat /secret/password | trimmed)
        [ "$mounted" = "$current" ] || fail "$pod does not see the Secret's password yet, and other pods may not either. Try again in a minute"
    done
    for pod in $pods; do
        printf '>%s' "$current" | ask "$pod" ACL SETUSER default resetpass
        # A connection would outlive the password that it was opened with.
        printf default | ask "$pod" CLIENT KILL USER
    done
    echo "the masters accept only the Secret's password"
}

case $* in
begin | finish) ;;
*) echo "usage: $0 begin <FILE, and later: $0 finish" >&2 && exit 2 ;;
esac
encoded=$(kubectl get secret quorlock -o 'jsonpath={.data.password}')
current=$(echo "$encoded" | base64 -d | trimmed)
# By number, so that a missing pod is an error.
replicas=$(kubectl get statefulset quorlock -o 'jsonpath={.spec.replicas}')
pods=$(seq -f 'quorlock-%g' 0 $((replicas - 1)))
if [ "$1" = begin ]; then begin; else finish; fi
