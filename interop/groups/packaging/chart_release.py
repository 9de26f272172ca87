"""A release of the chart in a namespace of its own, with a client that writes through its Service."""

import base64
import itertools
import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from groups.simulator.soak_job import Json
from harness.node import REGISTRY, Node, until
from harness.report import Problem, Report

CHART = "packaging/helm/quorate"
IMAGE = f"image.repository={REGISTRY}/quorate,image.tag=new"


class Release:
    def __init__(self, report: Report, node: Node, namespace: str) -> None:
        self.report, self.node, self.namespace = report, node, namespace
        self.name, self.user, self.has_tls, self.password = "quorate", "root", True, ""
        # The revision of each acknowledged write, by its key.
        self.acknowledged: dict[str, int] = {}
        self.failures: list[str] = []
        self.numbers = itertools.count()
        self.prelude = f"export KUBECONFIG=/root/{namespace}/config\n"
        node.add_volumes(14)
        node.run(f"""mkdir {namespace}; cp $KUBECONFIG {namespace}/config; {self.prelude} kubectl create namespace {namespace}
            kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted
            kubectl config set-context --current --namespace {namespace}""")

    def check(self, what: str, passed: bool, why: object = "") -> None:
        self.report.check(f"chart, {self.namespace}: {what}", passed, why)

    def run(self, script: str, given: str = "") -> str:
        return self.node.run(self.prelude + script, given)

    def attempt(self, script: str, given: str = "") -> tuple[bool, str]:
        return self.node.attempt(self.prelude + script, given)

    def get(self, what: str) -> Json:
        return json.loads(self.run(f"kubectl get {what} --output json"))

    def install(self, values: str, chart: str = CHART) -> None:
        self.run(f"helm install quorate {chart} --wait --timeout 10m --set {IMAGE},{values}")

    def upgrade(self, values: str) -> None:
        self.run(f"helm upgrade quorate {CHART} --reset-then-reuse-values --set {values}")

    def add_claim(self, name: str) -> None:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.node.create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": self.namespace}, "spec": spec})

    def copy_certificates(self) -> None:
        for secret in self.get("secrets --field-selector type=kubernetes.io/tls")["items"]:
            holder = secret["metadata"]["name"].rpartition("-")[2]
            for name, data in secret["data"].items():
                (self.node.root / f"root/{self.namespace}/{holder}.{name}").write_bytes(base64.b64decode(data))

    def files_of(self, user: str) -> str:
        at = f"{self.namespace}/{user}"
        return f"--cacert {at}.ca.crt --cert {at}.tls.crt --key {at}.tls.key" if self.has_tls else ""

    def ctl(self, words: str, user: str = "root", host: str = "") -> tuple[bool, str]:
        """Runs quoratectl at the Service, or at `host`."""
        login = f"--user {user}:{self.password}" if self.password else ""
        return self.attempt(f"quoratectl --endpoints {host or self.name}.{self.namespace}.svc:2379 {self.files_of(user)} {login} {words}")

    def is_denied(self, words: str, user: str) -> bool:
        return "permission denied" in self.ctl(words, user)[1]

    def ask(self, words: str, host: str = "") -> Json:
        passed, said = self.ctl(f"{words} --write-out json", host=host)
        return json.loads(said) if passed else {}

    def voters(self) -> dict[str, int]:
        """The ids of the members by their names. Learners and unstarted members count as one member without a name."""
        return {"" if each.get("isLearner") else each.get("name", ""): each["ID"] for each in self.ask("member list").get("members", [])}

    def pods(self) -> list[Json]:
        return self.get("pods --selector app.kubernetes.io/component=member")["items"]

    def uids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods()}

    def is_rolled_out(self, count: int) -> bool:
        found = self.get(f"statefulset {self.name}")
        wanted = {"observedGeneration": found["metadata"]["generation"], "replicas": count, "readyReplicas": count, "updatedReplicas": count}
        return wanted.items() <= found["status"].items()

    def allow_pods(self, count: int) -> None:
        """Keeps further pods from running, as if their nodes were gone."""
        self.run(f"""kubectl create quota pods --hard pods={count} --dry-run=client --output json | kubectl apply --filename -
            kubectl wait quota/pods --for=jsonpath={{.status.hard.pods}}={count}; kubectl annotate --overwrite statefulset {self.name} allowed={count}""")

    def lose(self, *numbers: int, claims: bool) -> None:
        if claims:
            self.run("kubectl delete --wait=false " + " ".join(f"pvc/data-{self.name}-{number}" for number in numbers))
        self.run("kubectl delete --now " + " ".join(f"pod/{self.name}-{number}" for number in numbers))

    @contextmanager
    def writing(self) -> Iterator[None]:
        stop = threading.Event()

        def write() -> None:
            while not stop.wait(0.5):
                key = f"/shop/{next(self.numbers)}"
                passed, said = self.ctl(f"put {key} value --write-out json", self.user)
                if passed:
                    self.acknowledged[key] = json.loads(said)["header"]["revision"]
                else:
                    self.failures.append(f"{time.strftime('%X')} {said[-300:]}")

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    @contextmanager
    def step(self, title: str, count: int = 3, *, seamless: bool = False) -> Iterator[None]:
        """The client writes during the body, and until there are `count` ready voters. Each must have all acknowledged writes."""
        began, written, names = time.monotonic(), len(self.acknowledged), [f"{self.name}-{number}" for number in range(count)]
        self.failures.clear()
        with self.writing():
            yield
            until(f"{title} ends with {count} voters", lambda: sorted(self.voters()) == names and self.is_rolled_out(count), 600)
            before = len(self.acknowledged)
            until("the client writes again", lambda: len(self.acknowledged) > before)
        counts = f"{time.monotonic() - began:.0f} s, {len(self.acknowledged) - written} writes acknowledged, {len(self.failures)} failed"
        lost = {name: missing for name in names if (missing := self.acknowledged.items() - self.keys_of(name).items())}
        self.check(f"{title}: {count} voters have all writes ({counts})", not lost, lost)
        if seamless:
            self.check(f"{title}: no write fails", not self.failures, "".join(self.failures[:5]))

    def keys_of(self, member: str) -> dict[str, int]:
        # DNS may give its old address for 30 s.
        for _ in range(20):
            if found := self.ask("get /shop/ --prefix", f"{member}.{self.name}-members"):
                return {base64.b64decode(each["key"]).decode(): each["mod_revision"] for each in found.get("kvs", [])}
            time.sleep(2)
        raise Problem(f"{member} does not respond")
