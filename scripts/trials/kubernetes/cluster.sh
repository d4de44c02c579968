#!/usr/bin/env bash
# A real one-node Kubernetes for deploy/kubernetes/, without a registry.
#
#   Q=path/of/quorlock cluster.sh up DIR     DIR is a new folder for all state
#   cluster.sh in DIR COMMAND [ARG..]        such as: cluster.sh in DIR kubectl apply -k deploy/kubernetes
#   cluster.sh image DIR NAME [PROGRAM..]    imports the tool's image under another name, with more programs
#   cluster.sh down DIR
#
# Needs root, Debian, micromamba and cgroup v1. Packages are only unpacked, not installed. The cluster has its own network,
# mounts, processes and control groups, and no route to the outside. There is no kube-proxy, so only headless Services work.
#
# The images are made of local files, and get the names that the manifests use. So the manifests apply unchanged.
#
#   TOOLS         a folder that keeps the packages between runs (default DIR/tools)
#   REDIS_SERVER  the server for the image redis:7.4-alpine (default: the one on PATH); redis-cli must be beside it
#   DNS_CACHE     the seconds for which CoreDNS caches the cluster's names, such as 30 (default: no cache); DIR/Corefile can be edited later
set -euo pipefail

kubernetes=1.34
node_ip=10.244.0.1
self=$(realpath "$0")
[ "$#" -ge 2 ] || { sed -n '4,7s/^# *//p' "$self" >&2; exit 2; }
verb=$1 dir=$(realpath -m "$2")
shift 2
group=quorlock-kubernetes-$(cksum <<<"$dir" | cut -d' ' -f1)
controllers=(cpu cpuacct cpuset memory devices freezer blkio pids name=systemd)

say() { echo "cluster: $* (${SECONDS} s)"; }
fail() { echo "cluster: $*" >&2; exit 1; }

# within SECONDS COMMAND..: repeats the command until it succeeds.
within() {
    local end=$((SECONDS + $1))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || fail "timed out: $* (see $dir/log)"
        sleep 1
    done
}

# An empty environment keeps proxy settings out.
environment=(env -i "HOME=$dir" "KUBECONFIG=$dir/kubeconfig" CONTAINERD_NAMESPACE=k8s.io
    "PATH=$dir/tools/conda/bin:$dir/tools/debian/usr/bin:$dir/tools/debian/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin")

inside() { nsenter --target "$(cat "$dir/pid")" --net --mount --pid --uts --ipc env -C "$PWD" "${environment[@]}" "$@"; }

# ---- packages and images -----------------------------------------------------

get_tools() {
    local tools=${TOOLS:-$dir/tools} package
    mkdir -p "$tools/debs"
    [ "$tools" = "$dir/tools" ] || ln -s "$(realpath "$tools")" "$dir/tools"
    [ -x "$tools/conda/bin/kubelet" ] ||
        micromamba create -q -y -p "$tools/conda" -c conda-forge etcd coredns kubernetes-{server,node,client}="$kubernetes"
    if [ ! -d "$tools/debian" ]; then
        (cd "$tools/debs" && apt-get -qq download containerd runc containernetworking-plugins busybox-static)
        for package in "$tools"/debs/*.deb; do dpkg -x "$package" "$tools/debian"; done
    fi
}

# add ROOT PROGRAM..: copies programs and their libraries.
add() {
    local root=$1 program library
    shift
    mkdir -p "$root"/{bin,etc,tmp,usr/lib}
    chmod 1777 "$root/tmp"
    for program; do
        cp -L "$program" "$root/bin/"
        for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ )]*'); do
            case $library in
            /lib*) cp -L --parents "$library" "$root" ;;
            *) cp -L "$library" "$root/usr/lib/" ;;
            esac
        done
    done
}

add_busybox() {
    local applet
    add "$1" "$dir/tools/debian/bin/busybox"
    for applet in $("$1/bin/busybox" --list); do [ -e "$1/bin/$applet" ] || ln -s busybox "$1/bin/$applet"; done
}

# import ROOT NAME SETTINGS: imports a folder as an image of one layer, and removes the folder.
import() {
    local out=$1.image
    mkdir "$out"
    tar -C "$1" -cf "$out/layer.tar" .
    printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/bin"],%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(dpkg --print-architecture)" "$3" "$(sha256sum <"$out/layer.tar" | cut -d' ' -f1)" >"$out/config.json"
    printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$2" >"$out/manifest.json"
    tar -C "$out" -c layer.tar config.json manifest.json | inside ctr images import - >/dev/null
    rm -r "$1" "$out"
}

# Like the Dockerfile's last stage: glibc, dash, the GNU tools, and the same user.
tool_image() {
    local name=$1 root=$dir/root
    shift
    add "$root" "$dir/quorlock" /bin/{sh,grep,sleep,echo,date,cat} /usr/bin/getent "$@"
    echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
    import "$root" "$name" '"User":"65534:65534","Entrypoint":["quorlock"]'
}

make_images() {
    local root=$dir/root server=${REDIS_SERVER:-$(command -v redis-server)}
    add_busybox "$root"
    import "$root" local.example/pause:1 '"User":"65535:65535","Entrypoint":["sleep","2147483647"]'
    add "$root" "$server" "${server%/*}/redis-cli"
    add_busybox "$root"
    install -d -o 999 "$root/data"
    import "$root" docker.io/library/redis:7.4-alpine '"WorkingDir":"/data","Cmd":["redis-server"]'
    tool_image registry.example/quorlock:1
}

# ---- settings ----------------------------------------------------------------

write_settings() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$dir/tokens"
    openssl genrsa -out "$dir/accounts.key" 2048 2>/dev/null
    echo 'nameserver 127.0.0.1' >"$dir/resolv.conf"
    cat >"$dir/kubeconfig" <<END
{apiVersion: v1, kind: Config, current-context: test, contexts: [{name: test, context: {cluster: test, user: admin}}],
 clusters: [{name: test, cluster: {server: "https://$node_ip:6443", certificate-authority: "$dir/certs/apiserver.crt"}}],
 users: [{name: admin, user: {token: "$token"}}]}
END
    # restrict_oom_score_adj and oomScoreAdj are for machines without CAP_SYS_RESOURCE.
    cat >"$dir/containerd.toml" <<END
version = 2
root = "$dir/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "$dir/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "local.example/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$dir/tools/debian/usr/lib/cni", conf_dir = "$dir/cni"}
END
    cat >"$dir/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "dataDir": "$dir/addresses"}}]}
END
    cat >"$dir/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [$node_ip]
clusterDomain: cluster.local
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
makeIPTablesUtilChains: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
    # Names outside the cluster do not exist.
    cat >"$dir/Corefile" <<END
cluster.local {
    reload 2s 1s
    kubernetes cluster.local {
        kubeconfig $dir/kubeconfig test
        ttl 30
    }
    ${DNS_CACHE:+cache $DNS_CACHE}
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
}

# ---- the node: the first process of the namespaces -----------------------------

start() { "$@" >"$dir/log/${1##*/}" 2>&1 & }

node() {
    local name setting
    hostname node
    # The kubelet and containerd have some fixed paths.
    for name in /run /var/lib /var/log; do mount -t tmpfs private "$name"; done
    mount --bind "$dir/resolv.conf" /etc/resolv.conf
    mount -t sysfs sysfs /sys
    mount -t tmpfs groups /sys/fs/cgroup
    for name in "${controllers[@]}"; do
        mkdir "/sys/fs/cgroup/${name#name=}"
        mount -t cgroup -o "${name/name=/none,name=}" cgroup "/sys/fs/cgroup/${name#name=}"
    done
    # The kubelet insists on these settings, which belong to the whole machine. It gets copies.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1; do
        name=/run/$(basename "${setting%=*}")
        echo "${setting#*=}" >"$name"
        mount --bind "$name" "/proc/sys/${setting%=*}"
    done
    # The masters sync each write, and a busy disk would stall them.
    mount -t tmpfs volumes "$dir/volumes"
    mkdir "$dir"/volumes/{1..30}
    mount --make-rshared /
    ip link set lo up
    ip link add pods address 02:00:00:00:00:01 type bridge
    ip address add "$node_ip/24" dev pods
    ip link set pods up

    start containerd --config "$dir/containerd.toml"
    start etcd --data-dir /run/etcd
    # The watch cache needs a newer etcd.
    start kube-apiserver --watch-cache=false --etcd-servers http://127.0.0.1:2379 --cert-dir "$dir/certs" --advertise-address "$node_ip" \
        --token-auth-file "$dir/tokens" --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$dir/accounts.key" \
        --service-account-signing-key-file "$dir/accounts.key" --kubelet-preferred-address-types InternalIP
    within 180 kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --root-ca-file "$dir/certs/apiserver.crt" --flex-volume-plugin-dir "$dir/plugins"
    start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    start kubelet --kubeconfig "$KUBECONFIG" --config "$dir/kubelet.yaml" --root-dir "$dir/kubelet" --node-ip "$node_ip" \
        --volume-plugin-dir "$dir/plugins"
    start coredns -conf "$dir/Corefile"
    wait
}

# Thirty volumes in the default class. A volume serves one claim, once, and the scenarios of trial.py need 29.
volumes() {
    local number
    echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
        volumeBindingMode: WaitForFirstConsumer,
        metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}'
    for number in {1..30}; do
        echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: local-$number}, spec: {storageClassName: local, capacity: {storage: 1Gi},
 accessModes: [ReadWriteOnce], local: {path: '$dir/volumes/$number'},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node]}]}]}}}}"
    done
}

# ---- up and down ---------------------------------------------------------------

# Control groups below the caller's, so that the caller's limits still apply. The kubelet sees only these.
make_groups() {
    local name path
    for name in "${controllers[@]}"; do
        path=/sys/fs/cgroup/${name#name=}$(sed -n "s/^[0-9]*:$name://p" /proc/self/cgroup)/$group
        mkdir "$path"
        echo "$path" >>"$dir/groups"
        case $name in
        cpuset) cat "$path/../cpuset.cpus" >"$path/cpuset.cpus" && cat "$path/../cpuset.mems" >"$path/cpuset.mems" ;;
        cpu) echo 262144 >"$path/cpu.shares" ;; # By default, the whole cluster weighs as much as one process, and a busy machine starves it.
        esac
    done
}

up() {
    local path
    [ -x "${Q:-}" ] || fail 'set Q to the path of the tool'
    [ -e /sys/fs/cgroup/cpu/tasks ] || fail 'this script needs cgroup v1'
    mkdir "$dir" "$dir"/{log,cni,volumes}
    touch "$dir/groups"
    cp "$Q" "$dir/quorlock"
    get_tools
    say 'packages are unpacked'
    write_settings
    make_groups
    (
        while read -r path; do echo "$BASHPID" >"$path/cgroup.procs"; done <"$dir/groups"
        exec setsid "${environment[@]}" unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc \
            bash "$self" node "$dir"
    ) </dev/null >"$dir/log/node" 2>&1 &
    within 10 pgrep -P "$!"
    pgrep -P "$!" >"$dir/pid"
    within 60 test -e "$dir/log/etcd"
    within 60 inside ctr version
    make_images
    say 'images are imported'
    within 90 inside kubectl wait --for condition=Ready node/node
    within 60 inside kubectl get serviceaccount default
    { echo ---; volumes; } | inside kubectl create -f - >/dev/null
    say 'ready'
}

down() {
    local pid path
    [ -e "$dir/groups" ] || fail "$dir is not the folder of a cluster"
    # All processes, mounts and interfaces end with the first process.
    pid=$(cat "$dir/pid" 2>/dev/null) || true
    if grep -qs "$group" "/proc/${pid:-none}/cgroup"; then
        kill -KILL "$pid"
        within 60 test ! -e "/proc/$pid"
    fi
    while read -r path; do
        [ ! -d "$path" ] || within 30 find "$path" -depth -type d -exec rmdir {} +
    done <"$dir/groups"
    rm -rf --one-file-system "$dir"
    say 'removed'
}

case $verb in
up | down | node) "$verb" "$@" ;;
in) inside "$@" ;;
image) tool_image "$@" ;;
*) fail "unknown command: $verb" ;;
esac
