"""Rollouts and scaling under Kubernetes' own API server and StatefulSet controller. No pod runs: the test says which pods are Ready."""

import json
import subprocess
import time
from pathlib import Path

from groups.packaging.packages import MANIFESTS, PACKAGING
from groups.simulator.soak_job import Api, Json, control_plane, until
from harness import install
from harness.report import Problem, Report

CHART = PACKAGING / "helm" / "quorate"
UPGRADE = f"helm upgrade quorate {CHART} --reset-then-reuse-values"
# The API server reads changed policies once a second.
POLICY_SECS = 2
# Release 0.4.0, the last one whose chart has no admission policies. `--reuse-values` carries its values through all later upgrades.
WITHOUT_POLICIES = "7fb939acede3e5da780496ae7ec3f86e732e85c8"


class Namespace:
    def __init__(self, report: Report, api: Api, work: Path, name: str) -> None:
        self.report, self.api, self.name = report, api, name
        self.pods = f"/api/v1/namespaces/{name}/pods"
        programs = install.conda_program("kubernetes-helm", "helm").parent, install.conda_program("kubernetes-client", "kubectl").parent
        self.environment = {"HOME": str(work), "KUBECONFIG": str(work / f"{name}.kubeconfig"), "PATH": f"{programs[0]}:{programs[1]}:/usr/bin:/bin"}
        self.run(f"cp {work}/kubeconfig $KUBECONFIG; kubectl create namespace {name}; kubectl config set-context --current --namespace {name}")

    def check(self, what: str, passed: bool, why: object = "") -> None:
        self.report.check(f"chart, {self.name}: {what}", passed, why)

    def attempt(self, script: str) -> tuple[bool, str]:
        command = ["bash", "-eo", "pipefail", "-c", script]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=self.environment)
        return done.returncode == 0, done.stdout

    def run(self, script: str) -> str:
        passed, said = self.attempt(script)
        if not passed:
            raise Problem(f"{script}\n{said}")
        return said

    def start(self, script: str) -> None:
        self.run(script)
        until("three pods exist", lambda: len(self.uids()) == 3)
        self.set_ready(True, 0, 1, 2)
        time.sleep(POLICY_SECS)

    def stateful_set(self) -> Json:
        return self.api.call("GET", f"/apis/apps/v1/namespaces/{self.name}/statefulsets/quorate")

    def uids(self) -> dict[int, str]:
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod["metadata"]["uid"] for pod in self.api.call("GET", self.pods)["items"]}

    def set_ready(self, is_ready: bool, *numbers: int) -> None:
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        for number in numbers:
            self.api.call("PATCH", f"{self.pods}/quorate-{number}/status", {"status": status})

    def set_finalizers(self, number: int, *names: str) -> None:
        self.api.call("PATCH", f"{self.pods}/quorate-{number}", {"metadata": {"finalizers": names}})

    def check_replaced(self, what: str, before: dict[int, str], *numbers: int) -> None:
        """The pods with these numbers must be replaced, and the others must stay."""
        def replaced() -> set[int]:
            return {number for number, uid in self.uids().items() if uid != before[number]}

        until(what, lambda: replaced() >= set(numbers))
        time.sleep(1.5)
        self.check(what, replaced() == set(numbers), f"replaced: {replaced()}")

    def check_size(self, what: str, pods: int, members: int) -> None:
        state = json.loads(self.api.call("GET", f"/api/v1/namespaces/{self.name}/configmaps/quorate")["data"]["desired-state.json"])
        found = self.stateful_set()["spec"]["replicas"], len(state["members"])
        self.check(what, found == (pods, members), f"pods and members: {found}")


def rollout(space: Namespace, installing: str, changing: str) -> None:
    space.start(installing)
    before = space.uids()
    space.set_ready(False, 0)
    space.run(changing)
    space.check_replaced("a rollout takes no pod while another is down", before)
    said = space.run("kubectl describe statefulset quorate")
    space.check("the events name the pod that it waits for", "quorate-2 stays until quorate-0 is Ready" in said, said)
    space.set_ready(True, 0)
    space.check_replaced("it continues when that pod is back", before, 2)

    space.set_finalizers(0, "example.com/stopping")
    space.run("kubectl delete pod quorate-0 --wait=false")
    space.set_ready(True, 2)
    space.check_replaced("halfway, it waits for a pod that is stopping", before, 2)
    space.set_finalizers(0)
    space.check_replaced("and for the pod that replaces it", before, 0, 2)
    space.set_ready(True, 0)
    space.check_replaced("then it ends, and the deleted pod has got the new template", before, 0, 1, 2)
    space.check("all pods are updated", space.stateful_set()["status"].get("updatedReplicas") == 3, space.stateful_set()["status"])


def healing(space: Namespace) -> None:
    space.start(f"helm install quorate {CHART} --set archive.claim=archive")
    before = space.uids()
    space.run(f"{UPGRADE} --set image.tag=wrong")
    space.check_replaced("a wrong image stops at the first pod", before, 2)
    before = space.uids()
    space.set_ready(False, 0)
    space.run("helm rollback quorate")
    space.check_replaced("a rollback replaces that pod while another is down", before, 2)

    before = space.uids()
    space.run(f"{UPGRADE} --set continueFrom.member=quorate-1,continueFrom.token=outage,restore.enabled=true")
    said = space.run("kubectl get configmap quorate --output json")
    space.check("continueFrom and restore reach a cluster without a quorum", "outage" in said and "restore" in said, said)
    space.check_replaced("they restart no pod", before)
    space.check("an operator can delete a Ready pod", *space.attempt("kubectl delete pod quorate-1"))
    space.run("helm uninstall quorate")
    until("the pods have ended", lambda: not space.uids())
    said = space.run("kubectl get validatingadmissionpolicies,validatingadmissionpolicybindings")
    space.check("uninstalling leaves no policy", f".{space.name}." not in said, said)
    rollout(space, f"helm install quorate {CHART}", f"{UPGRADE} --set settings.auto-compaction-retention=2h")


def scaling(space: Namespace) -> None:
    space.start(f"helm install quorate {CHART}")
    for count in (0, 5):
        passed, said = space.attempt(f"kubectl scale statefulset quorate --replicas {count}")
        space.check(f"kubectl scale to {count} is refused", not passed and "helm upgrade --set replicas" in said, said)
    space.run(f"{UPGRADE} --set replicas=5")
    space.check_size("3 to 5", 5, 5)
    until("five pods exist", lambda: len(space.uids()) == 5)
    space.set_ready(True, 3)
    space.run(f"{UPGRADE} --set replicas=3")
    space.check_size("5 to 3 while a surplus pod is down", 3, 3)
    until("three pods are left", lambda: len(space.uids()) == 3)
    space.run(f"""kubectl patch statefulset quorate --patch '{{"spec": {{"replicas": 0}}}}'; {UPGRADE}""")
    space.check_size("a cluster that another program has stopped keeps its members", 0, 3)


def previous(space: Namespace) -> None:
    old_chart = install.previous_sources(WITHOUT_POLICIES) / "packaging/helm/quorate"
    space.start(f"helm install quorate {old_chart} --set replicas=2; kubectl scale statefulset quorate --replicas 3")
    before, upgrading = space.uids(), f"helm upgrade quorate {CHART} --reuse-values"
    space.set_ready(False, 1)
    passed, said = space.attempt(upgrading)
    space.check("the upgrade that brings the policy is refused while a pod is down", not passed and "bring quorate-1 back" in said, said)
    space.set_ready(True, 1)
    said = space.run(upgrading)
    space.check_replaced("otherwise it rolls", before, 2)
    space.check_size("the members follow an earlier kubectl scale", 3, 3)
    space.check("Helm says that its own number is not in force", "replicas=2 IS NOT IN FORCE" in said, said)
    [giving_back] = [line for line in said.splitlines() if "--cascade=orphan" in line]
    before = space.uids()
    space.run(f"{giving_back}; {UPGRADE} --set replicas=5")
    space.check_size("after the command that it names, Helm scales again", 5, 5)
    until("five pods exist", lambda: len(space.uids()) == 5)
    space.check("that command restarts no pod", before.items() <= space.uids().items())


def tenant(space: Namespace) -> None:
    space.run("kubectl create role all --verb '*' --resource '*.*'; kubectl create rolebinding all --role all --user tenant")
    installing = f"helm install quorate {CHART} --kube-as-user tenant"
    passed, said = space.attempt(installing)
    space.check("without the permission for policies, the error names the way", not passed and "admissionPolicies=false" in said, said)
    policies = f"helm template quorate {CHART} --show-only templates/policies.yaml 2>/dev/null | kubectl apply --filename -"
    rollout(space, f"{policies}; {installing} --set admissionPolicies=false", f"{UPGRADE} --kube-as-user tenant --set image.tag=next")


def check_controller(report: Report, server: Path, work: Path) -> None:
    work = work / "controller"
    work.mkdir()
    with control_plane(server, work, controllers="statefulset,serviceaccount,garbagecollector") as api:
        for story in (healing, scaling, previous, tenant):
            story(Namespace(report, api, work, story.__name__))
        plain = Namespace(report, api, work, "plain")
        rollout(plain, f"kubectl apply --filename {MANIFESTS}/cluster.yaml", "kubectl set image statefulset/quorate quorate=quorate:next")
