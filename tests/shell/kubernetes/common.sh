# shellcheck shell=bash
# Shared by `control-plane` and `node`. Each is the first process of its namespaces, in the cluster's state directory.
[ $$ = 1 ] || { echo "$0 is started by \`cluster up\`" >&2; exit 2; }
tools=$1
# The machine may lack the libraries of the unpacked nft.
with_nft=(env "LD_LIBRARY_PATH=$tools/debian/usr/lib/$(uname -m)-linux-gnu")

# start LOG COMMAND...
start() {
  { "${@:2}" > "logs/$1" 2>&1 || { echo "$1 exited with status $?"; touch failed; }; } &
}

# `cluster up` holds the deadline.
await() {
  echo "waiting for: $*"
  until "$@" > "logs/waiting-$HOSTNAME" 2>&1; do
    [ ! -e failed ] || exit 1
    sleep 0.5
  done
}

# start_proxy LOG NODE. The zeros keep kube-proxy from changing the machine's connection tracking.
start_proxy() {
  start "$1" "${with_nft[@]}" \
    kube-proxy --kubeconfig kubeconfig --hostname-override "$2" --proxy-mode nftables --oom-score-adj 0 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
}

# From here on, only the cgroup that this process started in is visible.
umount --recursive /sys/fs/cgroup
mount -t sysfs -o ro sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
ip link set lo up
