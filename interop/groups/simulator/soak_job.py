"""packaging/kubernetes/soak.yaml on a real kube-apiserver and kube-controller-manager, whose store is quorate.

No container engine is needed. The test does the work of the kubelet: it runs the command of each pod as a process, with
the program of the simulator's image, and reports how it ended.
"""

import argparse
import functools
import json
import os
import re
import secrets
import signal
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from groups.packaging.packages import MANIFESTS, PACKAGING, Image, expanded, manifests
from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

WAIT_SECS_MAX = 300
# Fewer and shorter runs than the manifest has.
SEEDS = 16
FEW_SEEDS = [f"--seeds={SEEDS}", "--seconds=5", "--operations=0", "--depth=core"]
INDEX = "batch.kubernetes.io/job-completion-index"
Json = dict[str, Any]


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECS_MAX
    while not holds():
        if time.monotonic() > deadline:
            raise Problem(f"it has not happened in {WAIT_SECS_MAX} s that {what}")
        time.sleep(0.2)


class Api:
    """A client of the kube-apiserver."""

    def __init__(self, port: int, certificate: Path) -> None:
        self.url, self.certificate, self.token = f"https://127.0.0.1:{port}", certificate, secrets.token_hex()
        # The URL of its store.
        self.store = ""

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(self.url + path, json.dumps(body).encode() if body else None, headers, method=method)
        https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.certificate))
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({}), https).open(request, timeout=60) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise Problem(f"{method} {path}: {error.read().decode()}") from None

    def is_ready(self) -> bool:
        try:
            return bool(self.call("GET", "/api/v1/namespaces/default"))
        except (OSError, Problem):
            return False


@contextmanager
def process(command: list[str | Path], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with open(log, "wb") as output, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as started:
        try:
            yield started
        finally:
            started.kill()


@contextmanager
def control_plane(server: Path, work: Path, flags: Sequence[str] = (), api_flags: Sequence[str] = (), controllers: str = "job,serviceaccount") -> Iterator[Api]:
    programs = install.kubernetes_server()
    *store_ports, port = free_ports(3)
    api = Api(port, work / "apiserver.crt")
    key, tokens, kubeconfig = work / "accounts.key", work / "tokens.csv", work / "kubeconfig"
    install.run([install.debian_tool("openssl", "openssl"), "genrsa", "-out", str(key), "2048"], "making a key")
    tokens.write_text(f"{api.token},test,test,system:masters\n")
    kubeconfig.write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": api.url, "certificate-authority": str(api.certificate)}}],
        "users": [{"name": "test", "user": {"token": api.token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }))
    with ExitStack() as running:
        store = Server(server, work / "store", store_ports, flags)
        running.callback(store.kill)
        api.store = store.start().endpoint
        apiserver = running.enter_context(process([
            programs / "kube-apiserver", f"--etcd-servers={store.endpoint}", "--bind-address=127.0.0.1", f"--secure-port={port}",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--cert-dir={work}", f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC", "--service-cluster-ip-range=10.0.0.0/24", f"--service-account-issuer={api.url}",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}", *api_flags,
        ], work / "apiserver.log"))
        until("kube-apiserver serves", lambda: apiserver.poll() is not None or api.is_ready())
        if apiserver.poll() is not None:
            raise Problem(f"kube-apiserver has ended:\n{(work / 'apiserver.log').read_text()[-2000:]}")
        running.enter_context(process([
            programs / "kube-controller-manager", f"--kubeconfig={kubeconfig}", f"--controllers={controllers}", "--secure-port=0",
            "--leader-elect=false",
        ], work / "controller-manager.log"))
        yield api


class Soak:
    """The manifest in a namespace of its own, with a folder as its volume."""

    def __init__(self, api: Api, image: Image, work: Path, name: str, options: list[str]) -> None:
        self.api, self.image, self.namespace, self.volume = api, image, f"namespaces/{name}", work / name
        self.volume.mkdir()
        # The exit codes of the pods that have ended, by their shards.
        self.codes: dict[str, list[int]] = {}
        self.summary = ""
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        until("the namespace has its account", lambda: api.call("GET", f"/api/v1/{self.namespace}/serviceaccounts")["items"])
        claim, shards, merge = manifests(MANIFESTS / "soak.yaml")
        [container] = shards["spec"]["template"]["spec"]["containers"]
        container["command"] = [word for word in container["command"] if not word.startswith("--seeds")] + options
        self.shards: int = shards["spec"]["completions"]
        api.call("POST", f"/api/v1/{self.namespace}/persistentvolumeclaims?fieldValidation=Strict", claim)
        for job in (shards, merge):
            api.call("POST", f"/apis/batch/v1/{self.namespace}/jobs?fieldValidation=Strict", job)

    def ending(self, job: str) -> str | None:
        conditions = self.api.call("GET", f"/apis/batch/v1/{self.namespace}/jobs/{job}")["status"].get("conditions", [])
        return next((each["type"] for each in conditions if each["type"] in ("Complete", "Failed")), None)

    def command(self, pod: Json) -> list[str | Path]:
        [container] = pod["spec"]["containers"]
        fields = {f"metadata.{kind}['{key}']": value for kind in ("labels", "annotations") for key, value in pod["metadata"].get(kind, {}).items()}
        program, *words = expanded(container, fields)
        [mount] = container["volumeMounts"]
        return [self.image.rootfs / "usr/bin" / program, *(word.replace(mount["mountPath"], str(self.volume)) for word in words)]

    def play(self, interrupted: str | None = None) -> tuple[str | None, str | None]:
        """Runs pods until both jobs have ended, and returns how. The first pod of the shard `interrupted` gets SIGTERM."""
        started: dict[str, subprocess.Popen[bytes]] = {}
        with ExitStack() as running:
            def step() -> bool:
                for pod in self.api.call("GET", f"/api/v1/{self.namespace}/pods")["items"]:
                    name, shard = pod["metadata"]["name"], pod["metadata"].get("annotations", {}).get(INDEX, "merge")
                    log = self.volume.with_name(f"{self.volume.name}-{name}.log")
                    if name not in started and shard == interrupted and shard not in self.codes:
                        # It has so many seeds that it is still playing when the signal comes.
                        command = [re.sub(r"--seeds=\d+", "--seeds=1000000", str(word)) for word in self.command(pod)]
                        started[name] = running.enter_context(process([*command], log))
                        until("the shard listens for SIGTERM", functools.partial(catches_sigterm, started[name].pid))
                        started[name].terminate()
                    elif name not in started:
                        started[name] = running.enter_context(process(self.command(pod), log))
                    elif pod["status"]["phase"] == "Pending" and (code := started[name].poll()) is not None:
                        self.report_end(pod, code)
                        self.codes.setdefault(shard, []).append(code)
                        if shard == "merge":
                            self.summary = log.read_text()
                return bool(self.ending("quorate-soak") and self.ending("quorate-soak-merge"))

            until("both jobs have ended", step)
        return self.ending("quorate-soak"), self.ending("quorate-soak-merge")

    def report_end(self, pod: Json, code: int) -> None:
        [container] = pod["spec"]["containers"]
        ended = {"name": container["name"], "image": container["image"], "state": {"terminated": {"exitCode": code}}}
        status = {"phase": "Failed" if code else "Succeeded", "containerStatuses": [ended]}
        self.api.call("PATCH", f"/api/v1/{self.namespace}/pods/{pod['metadata']['name']}/status", {"status": status})


def catches_sigterm(pid: int) -> bool:
    caught = next(line for line in Path(f"/proc/{pid}/status").read_text().splitlines() if line.startswith("SigCgt:"))
    return bool(int(caught.split()[1], 16) >> (signal.SIGTERM - 1) & 1)


def hash_line(output: str) -> list[str]:
    return [line for line in output.splitlines() if line.startswith("hash over")]


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    if os.geteuid() != 0:
        raise Problem("this test unpacks and enters an image: run it as root")
    install.run([str(PACKAGING / "image.py"), "--simulator", str(options.sim), str(work)], "image.py", env={**os.environ, "VERSION": "0.1.0"})
    image = Image(work / "quorate-sim-0.1.0-image.tar", work / "rootfs")
    whole = install.run(["chroot", f"--userspec={image.config['User']}", str(image.rootfs), "/usr/bin/quorate-sim", "soak", *FEW_SEEDS], "a soak in the image")
    with control_plane(options.server, work) as api:
        good = Soak(api, image, work, "good", FEW_SEEDS)
        endings = good.play(interrupted="1")
        report.check("soak job: both jobs complete", endings == ("Complete", "Complete"), f"{endings} {good.codes}\n{good.summary}")
        expected = {str(shard): [0] for shard in range(good.shards)} | {"1": [130, 0], "merge": [0]}
        report.check("soak job: each shard is played once, and an interrupted one again", good.codes == expected, good.codes)
        is_same = hash_line(good.summary) == hash_line(whole) != []
        report.check("soak job: the merged shards have the traces of one soak in the image", is_same, f"{good.summary}\n{whole}")
        seeds = [case.get("name") for case in ElementTree.parse(good.volume / "all/junit.xml").iter("testcase")][:SEEDS]
        report.check("soak job: the JUnit file has each seed", seeds == [f"seed {seed}" for seed in range(SEEDS)], seeds)

        # Each run fails, because it has too few calls.
        bad = Soak(api, image, work, "bad", ["--seeds=2", "--seconds=1", "--operations=100000", "--depth=core", "--reduce-runs=0"])
        endings = bad.play()
        expected = {str(shard): [int(shard < 2)] for shard in range(bad.shards)} | {"merge": [1]}
        is_right = endings == ("Failed", "Failed") and bad.codes == expected
        report.check("soak job: a failing seed fails both jobs, is not tried again, and stops no other shard", is_right, f"{endings} {bad.codes}")
        linked = re.findall(r'href="([^"]+)"', (bad.volume / "all/index.html").read_text())
        has_pages = linked == ["seed-0.html", "seed-1.html"] and all((bad.volume / "all" / page).exists() for page in linked)
        report.check("soak job: the summary links to the report of each failure", has_pages, linked)
