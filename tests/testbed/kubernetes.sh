#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# A Kubernetes cluster of one node that runs real pods, in namespaces of its own. Needs root.
#
#   kubernetes.sh run DIR [SECONDS]      runs it until it is killed, at most for SECONDS (an hour).
#                                        DIR/ready appears once it can run pods; logs are in DIR/log
#   kubernetes.sh enter DIR COMMAND...   runs a command on the node, such as kubectl or helm
#   kubernetes.sh import DIR PROGRAM     makes the image localhost/PROGRAM:1 of a static program
#
# The node is 10.88.0.1 and has no route to any other network. Its image localhost/busybox:1 has a
# shell; `ctr -n k8s.io images import FILE` adds others. Resource limits are not enforced, because
# the host's cgroups are read-only here. `./check --full --only tools` installs the programs.
set -euo pipefail
tools=$(realpath "$(dirname "$0")/../../.tools")
debian=$tools/kubernetes/debian
node=10.88.0.1
namespaces=(--mount --net --uts --ipc --pid)
[ $# -ge 2 ] || { echo "usage: $0 run DIR [SECONDS] | enter DIR COMMAND... | import DIR PROGRAM" >&2; exit 2; }
verb=$1 dir=$(realpath -m "$2"); shift 2
environment=(
    "PATH=$dir/bin:$tools/kubernetes/conda/bin:$debian/usr/bin:$debian/usr/sbin:$tools/bin:$PATH:/usr/sbin"
    "HOME=$dir" "KUBECONFIG=$dir/kubeconfig" AWS_EC2_METADATA_DISABLED=true
)

isolate() {
    local it file
    mkdir -p "$dir"/{bin,cni,log,lib,pod-logs,etc,etc.work}
    mount -t tmpfs -o mode=755 none /run
    mount --bind "$dir/lib" /var/lib
    mount --bind "$dir/pod-logs" /var/log
    mount -t overlay -o "lowerdir=/etc,upperdir=$dir/etc,workdir=$dir/etc.work" none /etc
    # As on GKE's nodes, /mnt is read-only.
    mount -t tmpfs -o ro none /mnt
    while read -r it; do mount -o remount,bind,ro "$it"; done < <(findmnt -Rnlo TARGET /sys/fs/cgroup)
    # The kubelet sets these unless they have its values, and they belong to no namespace.
    for it in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=/run/$(basename "${it%=*}")
        echo "${it#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${it%=*}"
    done
    # The kubelet and kube-proxy try to load kernel modules.
    ln -s /bin/true "$dir/bin/modprobe"
    mount --make-rshared /
    hostname node1
    ip link set lo up
    ip link add cni0 type bridge
    ip address add "$node/24" dev cni0
    # A bridge without an address of its own takes that of a pod, and changes it when the pod goes.
    ip link set cni0 address 02:00:00:00:00:01 up
    ip route add 10.89.0.0/24 dev cni0
}

configure() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >tokens
    openssl genrsa -out accounts.key 2048
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=testbed -keyout ca.key -out ca.crt
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -keyout api.key -out api.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$node,IP:10.89.0.1,DNS:kubernetes.default.svc.cluster.local"
    printf '#!/bin/sh\nexec %s --rootless=true "$@"\n' "$debian/usr/sbin/runc" >bin/runc
    chmod +x bin/runc
    (umask 077; cat >kubeconfig) <<EOF
current-context: testbed
contexts: [{name: testbed, context: {cluster: testbed, user: admin}}]
clusters: [{name: testbed, cluster: {server: "https://$node:6443", certificate-authority: $dir/ca.crt}}]
users: [{name: admin, user: {token: "$token"}}]
EOF
    cat >cni/10.conflist <<EOF
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"}}]}
EOF
    cat >containerd.toml <<EOF
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/busybox:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
disable_hugetlb_controller = true
cni = {bin_dir = "$debian/usr/lib/cni", conf_dir = "$dir/cni"}
EOF
    cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
resolvConf: ""
clusterDNS: [$node]
clusterDomain: cluster.local
volumePluginDir: /var/lib/kubelet/flex
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
localStorageCapacityIsolation: false
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
featureGates: {KubeletCrashLoopBackOffMax: true}
crashLoopBackOff: {maxContainerRestartPeriod: 5s}
EOF
    # As on GKE, only a namespace with a matching quota may have pods of the critical priorities.
    cat >admission.yaml <<EOF
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: ResourceQuota
    configuration:
      apiVersion: apiserver.config.k8s.io/v1
      kind: ResourceQuotaConfiguration
      limitedResources:
        - resource: pods
          matchScopes: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
EOF
    printf '.:53 {\n bind %s\n errors\n kubernetes cluster.local {\n  kubeconfig %s testbed\n }\n}\n' "$node" "$dir/kubeconfig" >Corefile
}

# pack_image NAME CONFIG: prints NAME/files as an image in the format of `docker save`.
pack_image() {
    local digest
    tar -C "$1/files" -cf "$1/layer.tar" .
    digest=$(sha256sum <"$1/layer.tar")
    cat >"$1/config.json" <<EOF
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": $2,
 "rootfs": {"type": "layers", "diff_ids": ["sha256:${digest%% *}"]}}
EOF
    echo '[{"Config": "config.json", "RepoTags": ["localhost/'"$1"':1"], "Layers": ["layer.tar"]}]' >"$1/manifest.json"
    tar -C "$1" -c manifest.json config.json layer.tar
}

import_busybox() {
    local it
    mkdir -p busybox/files/{bin,tmp}
    cp "$(find "$debian" -type f -path '*bin/busybox')" busybox/files/bin
    for it in $(busybox/files/bin/busybox --list); do [ "$it" = busybox ] || ln -s busybox "busybox/files/bin/$it"; done
    chmod 1777 busybox/files/tmp
    pack_image busybox '{"Env": ["PATH=/bin"], "Cmd": ["sleep", "inf"]}' | ctr -n k8s.io images import -
}

start() { "$@" >>"log/$1" 2>&1 & }

await() {
    until "$@"; do
        [ "$SECONDS" -lt 400 ] || { echo "'$*' did not succeed in time; see $dir/log" >&2; exit 1; }
        sleep 1
    done
}

boot() {
    cd "$dir"
    exec >log/boot 2>&1
    configure
    start etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
        --listen-peer-urls http://127.0.0.1:2380
    start containerd --config containerd.toml
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$node" --allow-privileged \
        --tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens --authorization-mode RBAC \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
        --service-account-issuer https://kubernetes.default.svc.cluster.local --service-cluster-ip-range 10.89.0.0/24 \
        --kubelet-preferred-address-types InternalIP --admission-control-config-file admission.yaml
    await ctr version
    import_busybox
    await curl -fsS --cacert ca.crt "https://$node:6443/readyz"
    start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file ca.crt \
        --service-account-private-key-file accounts.key --flex-volume-plugin-dir /var/lib/kubelet/flex
    start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    # The size of the connection table belongs to no namespace, so it is left alone.
    start kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.88.0.0/24 --conntrack-max-per-core 0 --oom-score-adj 0
    start coredns -conf Corefile
    # A kubelet that a test kills comes back, as under systemd.
    while true; do
        kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip "$node" >>log/kubelet 2>&1 &
        echo $! >kubelet.pid
        wait $! || sleep 1
    done &
    await kubectl wait --for=condition=Ready node/node1
    await kubectl get serviceaccount default
    await curl -fsS --max-time 2 --cacert ca.crt https://10.89.0.1/readyz
    touch ready
}

# A process that waits for a FUSE mount can't be killed while a descriptor of that mount is open, and
# the namespaces would outlive it. A forced unmount aborts the connection.
shut_down() {
    local it
    trap '' TERM INT
    rm -f "$dir/ready"
    while read -r it; do umount -cfl "$it" || true; done < <(findmnt -nlo TARGET -t fuse.larder | grep ^/var/lib/)
    # The chart makes its mount point immutable, and DIR could not be removed.
    find /var/lib -xdev -maxdepth 3 -name LARDER-IS-NOT-MOUNTED -execdir chattr -i . ';'
}

case $verb in
    run)
        [ ! -e "$dir/log" ] || { echo "$dir has been used before; name a new directory" >&2; exit 2; }
        mkdir -p "$dir"
        echo $$ >"$dir/pid"
        exec env -i "${environment[@]}" unshare "${namespaces[@]}" --kill-child=TERM --mount-proc "$0" init "$dir" "${1:-3600}"
        ;;
    init)
        [ $$ = 1 ] && [ -z "$(ip -o address)" ] || { echo "'init' needs new namespaces; use 'run'" >&2; exit 2; }
        isolate
        trap shut_down EXIT
        trap exit TERM INT
        boot
        sleep "$1" &
        wait $!
        ;;
    enter)
        read -r pid <"$dir/pid"
        init=$(pgrep -P "$pid" -f " init $dir ") || { echo "no cluster is running in $dir" >&2; exit 2; }
        exec nsenter --target "$init" "${namespaces[@]}" --wdns="$PWD" env -i "${environment[@]}" "$@"
        ;;
    import)
        name=$(basename "$1")
        install -D "$1" "$dir/$name/files/$name"
        (cd "$dir" && pack_image "$name" '{"Entrypoint": ["/'"$name"'"]}') | "$0" enter "$dir" ctr -n k8s.io images import -
        ;;
    *) echo "unknown command '$verb'; the commands are run, enter and import" >&2; exit 2 ;;
esac
