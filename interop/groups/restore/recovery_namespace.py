"""A namespace that was deleted under a real kube-apiserver and kube-controller-manager comes back."""

import base64
import json
import secrets
import time
from typing import Any

from groups.restore.recovery_tools import INCOMPLETE, Tools, put, until
from groups.simulator.soak_job import control_plane
from harness import install
from harness.report import Problem, Report

Json = dict[str, Any]
POD = {"containers": [{"name": "c", "image": "none"}]}
TEMPLATE = {"selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}}, "spec": POD}}
KINDS = "namespaces,configmaps,secrets,serviceaccounts,services,endpointslices,deployments,replicasets,pods,persistentvolumeclaims,roles,widgets"
SCHEMA = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
REPLICAS = 3


def thing(version: str, kind: str, name: str, **rest: object) -> Json:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **rest}


DEFINITION = thing("apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.example.com", spec={
    "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
    "versions": [{"name": "v1", "served": True, "storage": True, "schema": SCHEMA}],
})
OBJECTS = [
    *(thing("v1", "ConfigMap", f"settings{number}", data={"n": str(number)}) for number in range(8)),
    thing("v1", "ConfigMap", "on-purpose"),
    thing("v1", "Secret", "password", stringData={"password": "first"}),
    thing("v1", "Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80}]}),
    thing("v1", "PersistentVolumeClaim", "data", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}),
    thing("apps/v1", "Deployment", "web", spec={"replicas": REPLICAS, **TEMPLATE}),
    thing("rbac.authorization.k8s.io/v1", "Role", "reader"),
    *(thing("example.com/v1", "Widget", f"w{number}", spec={"size": number}) for number in range(3)),
]


def check_namespace(report: Report, tools: Tools, name: str) -> None:
    program, work = install.conda_program("kubernetes-client", "kubectl"), tools.work / f"namespace-{name}"
    archive, settings = work / "archive", work / "encryption.json"
    work.mkdir()
    provider = {"aescbc": {"keys": [{"name": "key1", "secret": base64.b64encode(secrets.token_bytes(32)).decode()}]}}
    resources = [{"resources": ["*.*"], "providers": [provider]}]
    settings.write_text(json.dumps({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}))

    def kubectl(*words: str, text: str = "") -> str:
        ended = tools.run([program, f"--kubeconfig={work}/kubeconfig", f"--cache-dir={work}/cache", *words], text)
        if ended.status != 0:
            raise Problem(f"kubectl {words}: {ended}")
        return ended.out

    def create(namespace: str, *items: Json) -> None:
        kubectl("create", "--validate=false", "-n", namespace, "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def objects(namespace: str) -> dict[str, Any]:
        """What must come back of each object."""
        items = json.loads(kubectl("get", KINDS, "-n", namespace, "-o", "json"))["items"]
        return {
            f"{item['kind']}/{about['name']}": (about["uid"], about.get("deletionTimestamp"), about.get("labels"), item.get("data"), item.get("spec"))
            for item in items if (about := item["metadata"]).get("namespace", about["name"]) == namespace
        }

    def returns(how: str, *flags: str, listed: str = "") -> None:
        done = tools.ctl(url, "undelete", "--namespace=shop", "--yes", *flags)
        is_told = done.status == (INCOMPLETE if listed else 0) and listed in done.out and "deleted again" not in done.out
        report.check(f"{name}: undelete --namespace {how} succeeds, and lists what was deleted just before", is_told, done)
        # The namespace controller waits five seconds before it acts.
        time.sleep(6)
        after = objects("shop")
        differing = {key: (before.get(key), after.get(key)) for key in before | after if before.get(key) != after.get(key)}
        report.check(f"{name}: all {len(before)} objects are as before, and no other is there", not differing and not objects("shop2"), differing)

    api_flags = [f"--encryption-provider-config={settings}"] * (name == "encrypted")
    with control_plane(tools.server, work, ["--archive", str(archive)], api_flags, controllers="*") as api:
        url = api.store
        create("default", DEFINITION, thing("v1", "Namespace", "shop"), thing("v1", "Namespace", "shop2"))
        kubectl("wait", "--for=condition=Established", "crd/widgets.example.com")
        create("shop", *OBJECTS)
        create("shop2", thing("v1", "ConfigMap", "shop"))
        until("the controllers have made the pods", lambda: sum(key.startswith("Pod/") for key in objects("shop")) == REPLICAS)
        kubectl("label", "namespace", "shop", "team=sales")
        kubectl("delete", "-n", "shop", "configmap", "on-purpose")
        kubectl("patch", "-n", "shop", "secret", "password", "-p", json.dumps({"stringData": {"password": "second"}}))
        kubectl("patch", "-n", "shop", "widget", "w0", "--type=merge", "-p", json.dumps({"metadata": {"finalizers": ["example.com/hold"]}}))
        before = objects("shop")
        stored = tools.ctl(url, "get", "/registry/namespaces/shop", "-w", "json").json()["kvs"][0]["value"]
        report.check(f"{name}: the values are stored so", base64.b64decode(stored).startswith(b"k8s:enc:") == (name == "encrypted"))

        kubectl("delete", "namespace", "shop", "shop2", "--wait=false")
        until("only the widget holds the namespace", lambda: set(objects("shop")) == {"Namespace/shop", "Widget/w0"} and not objects("shop2"))
        refused = tools.ctl(url, "undelete", "--namespace=shop", "--yes")
        report.check(f"{name}: a namespace that is still being deleted is refused", refused.refuses("still deleting"), refused)
        kubectl("patch", "-n", "shop", "widget", "w0", "--type=merge", "-p", json.dumps({"metadata": {"finalizers": None}}))
        until("the namespace is gone", lambda: not objects("shop"))
        part = tools.ctl(url, "undelete", "--prefix", "/registry/configmaps/shop/", "--dry-run")
        report.check(f"{name}: a part of it points to --namespace", "--namespace shop" in part.out, part)
        returns("from the history", listed="configmaps/shop/on-purpose")

        kubectl("patch", "-n", "shop", "widget", "w0", "--type=merge", "-p", json.dumps({"metadata": {"finalizers": None}}))
        kubectl("delete", "namespace", "shop")
        put(url, "after", "x")
        tools.do(url, "compaction", revision := tools.revision(url), "--physical")
        tools.await_archived(archive, revision)
        refused = tools.ctl(url, "undelete", "--namespace=shop", "--yes")
        report.check(f"{name}: after a compaction it asks for --from", refused.refuses("--from"), refused)
        returns("from the archive", "--from", str(archive))

        # A claim has a finalizer, so its last value has a deletionTimestamp.
        kubectl("delete", "-n", "shop", "persistentvolumeclaim", "data")
        done = tools.ctl(url, "undelete", "/registry/persistentvolumeclaims/shop/data", "--yes")
        if name == "encrypted":
            is_told = "encrypted at rest" in done.out and "deleted again" in done.out
            report.check(f"{name}: a value that Kubernetes deletes again is no success", done.status == INCOMPLETE and is_told, done)
        else:
            report.check(f"{name}: a single object returns without its mark", done.status == 0 and objects("shop") == before, done)
