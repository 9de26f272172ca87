#!/usr/bin/env bash
# The first process of a Kubernetes node, in new namespaces. harness/node.py has prepared ROOT, and runs kubeadm afterwards.
#
#   node.sh ROOT PACKAGES CONTROLLER=CGROUP...
set -euo pipefail
root=$1 packages=$2
shift 2
[ $$ = 1 ] || { echo "node.sh must run in namespaces of its own" >&2; exit 2; }

mount --bind "$root" "$root"
cd "$root"
mount --types overlay overlay --options "ro,lowerdir=$packages/usr:/usr" usr
for folder in dev run usr/libexec; do mount --types tmpfs tmpfs $folder; done
cp --archive /dev/{null,zero,random,urandom} dev
ln --symbolic null dev/kmsg
mkdir dev/shm

# Only the settings of the node's own network can be written. The kubelet reads those that it demands from plain files.
mount --types proc proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount --options remount,bind,ro proc/sys
find settings -type f -printf '%P\n' | while read -r name; do mount --bind --read-only "settings/$name" "proc/sys/$name"; done
mount --types sysfs --read-only sysfs sys
mount --types tmpfs tmpfs sys/fs/cgroup
for pair; do mount --bind --mkdir "${pair#*=}" "sys/fs/cgroup/${pair%%=*}"; done

pivot_root . outside
cd /
umount --lazy /outside
mount --make-rshared /

# Both ends of the cable are in the node, and there is no default route.
hostname node
ip -batch - <<END
link add eth0 type veth peer name eth1
link set lo up
link set eth0 up
link set eth1 up
address add 10.77.0.1/24 dev eth0
route add 10.96.0.0/12 dev eth0
END
echo 1 >/proc/sys/net/ipv4/ip_forward

containerd --config /etc/containerd.toml &>/var/log/containerd &
touch /booted
until [ -s /var/lib/kubelet/config.yaml ]; do sleep 1; done
sleep 1
kubelet --config /var/lib/kubelet/config.yaml --kubeconfig /etc/kubernetes/kubelet.conf --node-ip 10.77.0.1 --housekeeping-interval 60s &>/var/log/kubelet &
until [ -e /initialised ]; do sleep 1; done
kube-proxy --kubeconfig "$KUBECONFIG" --oom-score-adj=0 --conntrack-max-per-core=0 --conntrack-tcp-timeout-{established,close-wait}=0 &>/var/log/kube-proxy &
wait
