"""The Helm chart and the images on a real Kubernetes node. The stories mainly wait for the kubelet, so they run side by side.

There is one node, and no network policy, cloud storage or Prometheus.
"""

import argparse
import os
import re
import shutil
import subprocess
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from groups.packaging import chart_page, chart_stories
from groups.packaging.chart_controller import CHART, check_controller
from groups.packaging.chart_release import Release
from groups.packaging.packages import PACKAGING, manifests
from harness import install
from harness.node import REGISTRY, Node, booted
from harness.report import Report

STORIES = [
    chart_page.page, chart_stories.template, chart_stories.upgrade, chart_stories.sizes, chart_stories.rollout, chart_page.dependency, chart_stories.passwords,
]
# Values that the chart must refuse, with a part of its reason.
REFUSED = {
    "replicas=0": "replicas",
    "replica=5": "replica",
    "auth.enabled=true,tls.enabled=false": "needs tls.enabled",
    "auth.users.shop./a=read": "needs auth.enabled",
    "auth.enabled=true,auth.users.shop./a=all": "readwrite",
    "auth.enabled=true,auth.users.shop./a/*=read": "/a/*",
    "auth.enabled=true,auth.users.root./a=read": "must not list root",
    "tls.memberSecret=mine": "tls.rootSecret",
    "archive.url=s3://a,archive.claim=b": "not both",
    "settings.data-dir=/tmp": "must not have data-dir",
    "settings.force-new-cluster=true": "use continueFrom",
    "continueFrom.member=0,continueFrom.token=a": "member",
    "continueFrom.member=db-quorate-0": "needs a token",
    "restore.enabled=true": "needs an archive",
    "restore.url=s3://a": "need restore.enabled",
    "auth.passwords.root=a": "need auth.enabled",
}


def helm(work: Path, *words: str | Path) -> tuple[bool, str]:
    """Runs helm without a cluster. Returns whether it has succeeded, and its output or its errors."""
    environment = {"HOME": str(work), "KUBECONFIG": str(work / "kubeconfig")}
    command = [install.conda_program("kubernetes-helm", "helm"), *words]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment)
    return done.returncode == 0, done.stdout + (done.stderr if done.returncode else "")


def check_values(report: Report, work: Path) -> None:
    report.check("chart: helm lint", *helm(work, "lint", "--strict", CHART))
    [described] = manifests(CHART / "Chart.yaml")
    versions = re.findall(r'^version = "(.*)"', (install.ROOT / "Cargo.toml").read_text(), re.MULTILINE)
    report.check("chart: it has the version of the program", described["version"] == described["appVersion"] == versions[0], described)
    for values, reason in REFUSED.items():
        passed, said = helm(work, "template", "db", CHART, "--set", values)
        report.check(f"chart: it refuses {values}", not passed and reason in said, said)
    passed, said = helm(work, "template", "db", CHART, "--kube-version", "1.29.0")
    report.check("chart: it refuses a Kubernetes without admission policies", not passed and "admissionPolicies=false" in said, said)
    own = "tls.memberSecret=mine,tls.rootSecret=boss,auth.enabled=true,archive.url=s3://a/b,archive.secret=keys,settings.quota-backend-bytes=8589934592"
    first, second = (helm(work, "template", "db", CHART, "--set", own)[1] for _ in range(2))
    wanted = ['secretName: "mine"', 'secretName: "boss"', 'secretName: "keys"', "--archive=s3://a/b", "--quota-backend-bytes=8589934592"]
    is_right = first == second and "kind: Secret" not in first and "helm.sh/hook" not in first and all(part in first for part in wanted)
    report.check("chart: with the operator's Secrets it makes none, and renders the same each time", is_right, first)


def request_less(chart: Path) -> None:
    """All stories share one node. With the chart's own request, two cores have no room for their pods, and they wait for each other."""
    values = chart / "values.yaml"
    values.write_text(values.read_text().replace("cpu: 100m", "cpu: 30m"))


def furnish(node: Node, server: Path) -> None:
    """Gives the node the files that the page names, and the image of `server`."""
    home, [described] = node.root / "root", manifests(CHART / "Chart.yaml")
    shutil.copytree(PACKAGING, home / "packaging", dirs_exist_ok=True)
    request_less(home / "packaging/helm/quorate")
    shutil.copy(server, node.root / "tools/quoratectl")
    (home / "target/packages").mkdir(parents=True, exist_ok=True)
    version = described["version"]
    for options, suffix, name in (([], "", "quorate:new"), (["--etcd"], "-etcd", "etcd:0.0.0-etcd")):
        install.run([str(PACKAGING / "image.py"), *options, str(server), str(home / "target/packages")], "image.py", env={**os.environ, "VERSION": version})
        node.load(f"target/packages/quorate-{version}{suffix}-image.tar", f"{REGISTRY}/{name}")


def furnish_old(node: Node) -> None:
    home = node.root / "root"
    shutil.copytree(install.previous_sources() / "packaging/helm/quorate", home / "old-chart")
    request_less(home / "old-chart")
    install.run([str(PACKAGING / "image.py"), str(install.previous_quorate()), str(home)], "image.py", env={**os.environ, "VERSION": "old"})
    node.load("quorate-old-image.tar", f"{REGISTRY}/quorate:old")


def tell(story: Callable[[Release], None], release: Release) -> None:
    try:
        story(release)
        release.run(f"kubectl delete namespace {release.namespace} --wait=false")
    except Exception:
        state = release.attempt("kubectl get pods; kubectl logs --selector app.kubernetes.io/name=quorate --prefix --tail 4")[1]
        release.check("the story ends", False, traceback.format_exc() + state)


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    report.test(check_values, work)
    report.test(check_controller, options.server, work)
    stories = [story for story in STORIES if report.wants(story.__name__)]
    if not report.wants("kubeadm") and not stories:
        return
    for program, package in (("age-keygen", "age"), ("curl", "curl"), ("openssl", "openssl")):
        install.debian_tool(program, package)
    # The node ends first, so that no story waits after Ctrl-C.
    with ThreadPoolExecutor(len(STORIES)) as pool, booted(work / "node") as node:
        furnish(node, options.server)
        if chart_stories.upgrade in stories:
            furnish_old(node)
        node.initialise("0.0.0-etcd")
        list(pool.map(tell, stories, [Release(report, node, story.__name__) for story in stories]))
        if report.wants("kubeadm"):
            tell(chart_page.kubeadm, Release(report, node, "kubeadm"))
