"""A real Kubernetes node: kubeadm, kubelet, containerd, runc, kube-proxy and CoreDNS. It needs root and cgroup v1.

The node has its own root, namespaces and cgroups, and no route out. It can change no setting of this machine's kernel, as long as no
test runs a privileged pod.
"""

import hashlib
import json
import os
import shutil
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from harness import install
from harness.report import Problem

REGISTRY = "registry.example"
# `kubeadm upgrade` must know this version.
DNS_TAG = "v1.8.4"
ENVIRONMENT = {"PATH": "/tools:/usr/sbin:/usr/bin", "HOME": "/root", "KUBECONFIG": "/etc/kubernetes/admin.conf"}
# They are unpacked and not installed, so that no service starts on this machine.
PACKAGES = ["runc", "containerd", "containernetworking-plugins", "iptables", "libxtables12", "libnftnl11", "libmnl0", "libseccomp2", "busybox-static"]
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000, "kernel/keys/root_maxbytes": 25000000,
}
BRIDGE = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": {"type": "host-local", "subnet": "10.244.0.0/20"}}
FILES = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh",
    "etc/group": "root:x:0:",
    "etc/hosts": "127.0.0.1 localhost\n10.77.0.1 node",
    "etc/machine-id": "1" * 32,
    "etc/resolv.conf": "nameserver 10.96.0.10\nsearch cluster.local\noptions ndots:5 timeout:1",
    "etc/cni/net.d/pods.conflist": json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}),
    "etc/containerd.toml": f"""version = 2
        disabled_plugins = ["io.containerd.snapshotter.v1.aufs"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{REGISTRY}/sandbox:1"
        restrict_oom_score_adj = true
        disable_apparmor = true
        cni = {{bin_dir = "/usr/lib/cni"}}""",
    **{f"settings/{name}": str(value) for name, value in KERNEL_SETTINGS.items()},
}
# It forwards nothing. The cache gives a pod's old address for 30 s, as on many hosted clusters.
COREFILE = ".:53 {\nhealth\nready\ncache 30\nkubernetes cluster.local svc {\nttl 30\n}\n}\n"


def until(what: str, holds: Callable[[], object], limit_secs: int = 420) -> None:
    deadline = time.monotonic() + limit_secs
    while not holds():
        if time.monotonic() > deadline:
            raise Problem(f"it has not happened in {limit_secs} s that {what}")
        time.sleep(3)


class Node:
    def __init__(self, root: Path, pid: int) -> None:
        self.root, self.pid = root, pid

    def attempt(self, script: str, given: str = "") -> tuple[bool, str]:
        """Runs a script in /root. Returns whether it has succeeded, and its output, after a failure with its errors."""
        if not self.pid:
            raise Problem("the node has ended")
        enter = ["nsenter", f"--target={self.pid}", "--mount", "--net", "--pid", "--uts", "--ipc"]
        command = [*enter, "timeout", "900", "bash", "-eo", "pipefail", "-c", f"cd /root; {script}"]
        done = subprocess.run(command, input=given, capture_output=True, text=True, env=ENVIRONMENT)
        return done.returncode == 0, done.stdout + (done.stderr if done.returncode else "")

    def run(self, script: str, given: str = "") -> str:
        passed, said = self.attempt(script, given)
        if not passed:
            raise Problem(f"{script}\n{said[-3000:]}\nthe logs are in {self.root}/var/log")
        return said

    def create(self, *things: object) -> None:
        self.run("kubectl create --filename -", "".join(map(json.dumps, things)))

    def add_image(self, names: Sequence[str], program: Path, entry: Sequence[str], aliases: Sequence[str] = ()) -> None:
        """Imports an image with one static program."""
        with tempfile.TemporaryDirectory(dir=self.root / "tmp") as name:
            folder = Path(name)
            with tarfile.open(folder / "layer.tar", "w", dereference=True) as layer:
                layer.add(program, program.name)
                layer.add("/lib64/ld-linux-x86-64.so.2")
                for alias in aliases:
                    link = tarfile.TarInfo(alias)
                    link.type, link.linkname = tarfile.SYMTYPE, program.name
                    layer.addfile(link)
            rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256((folder / 'layer.tar').read_bytes()).hexdigest()}"]}
            config = {"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/"], "Entrypoint": entry}, "rootfs": rootfs}
            (folder / "config.json").write_text(json.dumps(config))
            (folder / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]))
            self.run(f"cd /tmp/{folder.name}; tar --create --file image.tar *; ctr --namespace k8s.io images import image.tar")

    def load(self, file: str, name: str) -> None:
        """Imports an image under `name` alone, as a push and a pull would."""
        self.run(f"""ctr images tag --force "$(ctr images import {file} | cut -d' ' -f2)" {name}
            ctr images export /tmp/image.tar {name}; ctr --namespace k8s.io images import /tmp/image.tar""")

    def initialise(self, etcd_tag: str) -> None:
        """Runs `kubeadm init`. The image of its etcd must have been loaded."""
        version, busybox = self.run("kubeadm version --output short").strip(), unpacked() / "bin/busybox"
        (self.root / "etc/kubeadm.yaml").write_text("\n---\n".join(map(json.dumps, kubeadm_settings(version, etcd_tag))))
        for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler"):
            self.add_image([f"{REGISTRY}/{name}:{version}"], install.kubernetes_server() / name, [f"/{name}"])
        self.add_image([f"{REGISTRY}/coredns:{DNS_TAG}"], install.conda_program("coredns", "coredns"), ["/coredns"])
        self.add_image([f"{REGISTRY}/sandbox:1"], busybox, ["/busybox", "sleep", "inf"])
        # An upgrade demands these images, and that `pause` ends well.
        demanded = self.run("kubeadm config images list --config /etc/kubeadm.yaml | grep -E 'pause|proxy'").split()
        self.add_image(["busybox:1.37", *demanded], busybox, ["/busybox", "true"], ["sh", "find", "rm", "ls", "grep", "head", "stat"])
        self.run("kubeadm init --config /etc/kubeadm.yaml --skip-token-print; touch /initialised")
        self.run("""kubectl --namespace kube-system patch configmap coredns --patch "$(cat)"
            kubectl --namespace kube-system scale deployment coredns --replicas 1
            kubectl --namespace kube-system delete pod --selector k8s-app=kube-dns --now""", json.dumps({"data": {"Corefile": COREFILE}}))
        until("the cluster's DNS responds", lambda: self.attempt("getent hosts kubernetes.default.svc")[0])

    def add_volumes(self, count: int) -> None:
        """Makes volumes as a storage driver would: they belong to root, and have a lost+found."""
        anywhere = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}}
        spec = {"capacity": {"storage": "32Gi"}, "accessModes": ["ReadWriteOnce", "ReadWriteMany"], "nodeAffinity": anywhere}
        paths = self.run(f"for _ in $(seq {count}); do at=$(mktemp --directory /var/volume-XXXXXX); mkdir -m 700 $at/lost+found; echo $at; done").split()
        kind = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"generateName": "volume-"}}
        self.create(*({**kind, "spec": {**spec, "local": {"path": path}}} for path in paths))


def kubeadm_settings(version: str, etcd_tag: str) -> list[dict[str, object]]:
    api, alone = "kubeadm.k8s.io/v1beta4", {"extraArgs": [{"name": "leader-elect", "value": "false"}]}
    return [{
        "apiVersion": api, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": "10.77.0.1"},
        "nodeRegistration": {"criSocket": "unix:///run/containerd/containerd.sock", "imagePullPolicy": "Never", "taints": []},
        # Its pod would be privileged.
        "skipPhases": ["addon/kube-proxy"],
    }, {
        "apiVersion": api, "kind": "ClusterConfiguration", "kubernetesVersion": version, "imageRepository": REGISTRY,
        "encryptionAlgorithm": "ECDSA-P256", "etcd": {"local": {"imageTag": etcd_tag}}, "dns": {"imageTag": DNS_TAG},
        "proxy": {"disabled": True}, "controllerManager": alone, "scheduler": alone,
    }, {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "cgroupDriver": "cgroupfs",
        "protectKernelDefaults": True, "oomScoreAdj": 0, "imageGCHighThresholdPercent": 100, "localStorageCapacityIsolation": False,
        "evictionHard": dict.fromkeys(["memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available"], "0%"),
    }]


def unpacked() -> Path:
    folder = install.cache_dir() / "node-packages"
    with install.alone:
        if not folder.exists():
            install.apt_update()
            with tempfile.TemporaryDirectory(dir=folder.parent) as work:
                install.run(["apt-get", "download", *PACKAGES], "downloading the container runtime", cwd=work)
                for package in Path(work).glob("*.deb"):
                    install.run(["dpkg-deb", "--extract", str(package), f"{work}/files"], f"unpacking {package.name}")
                Path(work, "files").rename(folder)
    return folder


def write_root(root: Path) -> None:
    for folder in ("usr", "proc", "sys", "dev", "run", "tmp", "var/lib", "var/log", "root", "outside", "tools"):
        (root / folder).mkdir(parents=True)
    for name, text in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text + "\n")
    shutil.copytree("/etc/alternatives", root / "etc/alternatives", symlinks=True)
    shutil.copy("/etc/protocols", root / "etc")
    links = {name: f"usr/{name}" for name in ("bin", "sbin", "lib", "lib64")} | {"var/run": "/run"}
    links |= {f"tools/{name}{verb}": "/usr/sbin/xtables-nft-multi" for name in ("iptables", "ip6tables") for verb in ("", "-save", "-restore")}
    for name, target in links.items():
        (root / name).symlink_to(target)
    programs = [install.kubernetes_server() / name for name in ("kubeadm", "kubelet", "kube-proxy")]
    for program in (*programs, install.conda_program("kubernetes-client", "kubectl"), install.conda_program("kubernetes-helm", "helm")):
        shutil.copy(program, root / "tools")


def remove_cgroup(group: Path) -> None:
    def is_gone() -> bool:
        for folder, _, _ in os.walk(group, topdown=False):
            with suppress(OSError):
                os.rmdir(folder)
        return not group.exists()

    until("the node's processes have ended", is_gone, 60)


@contextmanager
def booted(root: Path) -> Generator[Node, None, None]:
    """A node in the new folder `root`, on which containerd runs."""
    if os.geteuid() != 0 or not Path("/sys/fs/cgroup/memory").is_dir():
        raise Problem("a node for tests needs root, and a machine with cgroup v1")
    install.debian_tool("ip", "iproute2")
    write_root(root)
    with ExitStack() as ending:
        groups: dict[str, Path] = {}
        for _, controller, own in (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()):
            name = controller.removeprefix("name=") or "unified"
            group = groups[name] = Path(f"/sys/fs/cgroup/{name}{own}/node-{os.getpid()}")
            group.mkdir()
            ending.callback(remove_cgroup, group)
            for file in ("cpuset.cpus", "cpuset.mems") if name == "cpuset" else ():
                (group / file).write_text((group.parent / file).read_text())
        apart = ["unshare", "--net", "--mount", "--pid", "--cgroup", "--uts", "--ipc", "--fork", "--kill-child"]
        script = [str(install.INTEROP / "harness/machine/node.sh"), str(root), str(unpacked()), *(f"{name}={group}" for name, group in groups.items())]
        # It waits for a line, so that it is in its cgroups before it makes the namespaces.
        command = ["setpriv", "--pdeathsig=KILL", "sh", "-c", 'read -r _ && exec "$@"', "sh", *apart, *script]
        first = ending.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, env=ENVIRONMENT))
        ending.callback(first.kill)
        for group in groups.values():
            (group / "cgroup.procs").write_text(str(first.pid))
        assert first.stdin is not None
        first.stdin.write(b"\n")
        until("the node has booted", lambda: first.poll() is not None or (root / "booted").exists())
        if first.poll() is not None:
            raise Problem("node.sh has failed; its errors are above")
        node = Node(root, int(Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text()))
        ending.callback(setattr, node, "pid", 0)
        until("containerd responds", lambda: node.attempt("ctr version")[0], 60)
        yield node
