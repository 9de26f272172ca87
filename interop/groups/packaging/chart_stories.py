"""What else happens to releases of the chart: an upgrade from the previous release, mistakes, and a tool that applies the same output again and again."""

import json
import time

from groups.packaging.chart_release import CHART, IMAGE, Release
from groups.packaging.packages import MONITORING, manifests
from harness.node import until


def upgrade(release: Release) -> None:
    for kind in ("PodMonitor", "PrometheusRule"):
        anything = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        version = {"name": "v1", "served": True, "storage": True, "schema": anything}
        spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": kind, "plural": f"{kind.lower()}s"}, "versions": [version]}
        metadata = {"name": f"{kind.lower()}s.monitoring.coreos.com"}
        release.node.create({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": metadata, "spec": spec})
    release.add_claim("archive")
    users = "auth.enabled=true,auth.users.shop./shop/=readwrite,auth.users.guest./shop/=read"
    release.install(f"image.tag=old,{users},archive.claim=archive,monitoring.enabled=true", "./old-chart")
    release.copy_certificates()
    release.user, first_voters = "shop", release.voters()
    with release.step("from the chart and the image of the previous release"):
        release.run(f"helm upgrade quorate {CHART} --reuse-values --set image.tag=new")
    release.check("the members are the same", release.voters() == first_voters)
    release.check("the archive is whole", *release.attempt("kubectl exec quorate-0 -- quorateutl archive verify /var/lib/quorate-archive"))
    release.check("the project's alerts are installed", [release.get("prometheusrule quorate")["spec"]] == manifests(MONITORING / "alerts.yaml"))
    release.check("the budget allows one disruption", release.get("pdb quorate")["status"]["disruptionsAllowed"] == 1)
    release.check("TLS cannot be switched off", "cannot change" in release.attempt(f"helm upgrade quorate {CHART} --set tls.enabled=false")[1])
    peer = f"https://quorate-0.quorate-members.{release.namespace}.svc:2380/version"
    found = [release.attempt(f"curl --fail {release.files_of(holder)} {peer}")[0] for holder in ("member", "root")]
    release.check("the port for peers takes the members' certificate, and not a client's", found == [True, False], found)
    through_the_service(release)

    release.check("a user may read its prefix", *release.ctl("get /shop/a", "guest"))
    release.upgrade("auth.users.guest=null,auth.users.shop./prices/=readwrite")
    until("other rights count", lambda: release.is_denied("get /shop/a", "guest") and release.ctl("put /prices/a 1", "shop")[0])

    release.upgrade("settings.quota-backend-byte=1")
    with release.step("a mistyped setting reaches all pods, and is rolled back"):
        release.lose(0, 1, 2, claims=False)
        until("all pods crash", lambda: all("not defined" in release.attempt(f"kubectl logs quorate-{number}")[1] for number in range(3)))
        release.run("helm rollback quorate")


def through_the_service(release: Release) -> None:
    """Each connection to the Service reaches any member."""
    for _ in range(6):
        passed, said = release.ctl("doctor --write-out json")
        found = json.loads(said) if passed else {}
        states = sorted(each["state"] for each in found.get("members", []))
        release.check("doctor finds a healthy cluster", states == ["follower", "follower", "leader"] and not found["findings"], said)
    endpoint = f"--endpoints quorate.{release.namespace}.svc:2379 {release.files_of('root')}"
    said = release.run(f"""quoratectl {endpoint} watch /watched >/dev/null & trap "kill $!" EXIT; sleep 3
        for _ in $(seq 8); do quoratectl {endpoint} top --interval 1s --write-out json; done""")
    counts = [json.loads(line)["total"]["watchers"] for line in said.splitlines()]
    release.check("top counts one watcher once", counts == [1] * 8, counts)
    release.check("reclaim reaches each member", *release.ctl("reclaim --yes"))


def sizes(release: Release) -> None:
    release.install("replicas=5")
    release.copy_certificates()
    lasts = [release.attempt(f"openssl x509 -in {release.namespace}/root.{name}.crt -checkend {20 * 365 * 86400}")[0] for name in ("ca", "tls")]
    release.check("the CA outlasts its certificates", lasts == [True, False], lasts)
    with release.step("install 5, uninstall, install 3; the client keeps its certificate"):
        until("the client writes", lambda: release.acknowledged)
        release.run("helm uninstall quorate")
        until("the pods have ended", lambda: not release.pods())
        release.install("replicas=3")
    with release.step("3 to 5 on the old claims", 5):
        release.upgrade("replicas=5,storage.whenScaled=Delete")
    release.check("kubectl scale is refused", "helm upgrade" in release.attempt("kubectl scale statefulset quorate --replicas 3")[1])
    with release.step("another program takes two pods first"):
        release.run('kubectl patch statefulset quorate --patch "$(cat)"', json.dumps({"spec": {"replicas": 3}}))
        until("two pods have ended", lambda: release.is_rolled_out(3))
        release.check("five voters on three pods allow no eviction", release.get("pdb quorate")["status"]["disruptionsAllowed"] == 0)
        release.upgrade("replicas=3")
    until("whenScaled=Delete removes two claims", lambda: len(release.get("pvc")["items"]) == 3)


def rollout(release: Release) -> None:
    release.install("replicas=3")
    release.copy_certificates()
    pods = release.uids()
    with release.step("a rollout waits for a pod that is down, and continues when that pod is deleted"):
        release.run("kubectl set image pod/quorate-0 quorate=missing; kubectl wait pod/quorate-0 --for=condition=Ready=false --timeout=5m")
        release.upgrade("settings.auto-compaction-retention=2h")
        until("the rollout waits", lambda: "quorate-2 stays until quorate-0 is Ready" in release.run("kubectl describe statefulset quorate"))
        release.check("no pod is stopping", release.uids() == pods and not any("deletionTimestamp" in pod["metadata"] for pod in release.pods()))
        release.run("kubectl delete pod quorate-0")
    release.check("it replaces each pod", not pods & release.uids())


def template(release: Release) -> None:
    def apply(values: str) -> None:
        values += ",tls.memberSecret=own-member,tls.rootSecret=own-root,auth.enabled=true"
        for _ in range(2):
            release.run(f"helm template quorate {CHART} --set {IMAGE},{values} | kubectl apply --filename -")

    # The chart's own certificates, under other names, stand for those of cert-manager.
    making = f"helm template quorate {CHART} --show-only templates/certificates.yaml | sed 's/name: quorate-/name: own-/' | kubectl apply --filename -"
    release.run(making)
    release.check("certificates that are made again do not replace those in use", "immutable" in release.attempt(making)[1])
    release.copy_certificates()
    with release.step("the first sync"):
        apply("replicas=3")
    release.allow_pods(1)
    release.lose(0, 1, claims=False)
    going_on = "continueFrom.member=quorate-2,continueFrom.token=20261230"
    with release.step("two pods are away, the third continues, and they return with their data"):
        apply(going_on)
        until("the third serves alone", lambda: list(release.voters()) == ["quorate-2"])
        time.sleep(3)
        release.allow_pods(9)
    voters = release.voters()
    with release.step("all restart with the same token"):
        release.lose(0, 1, 2, claims=False)
        apply(going_on)
    release.check("the token counts once", release.voters() == voters)
    with release.step("3 to 1", 1):
        apply("replicas=1")
    with release.step("1 to 3 on the old claims"):
        apply("replicas=3")


def passwords(release: Release) -> None:
    release.install("replicas=1,tls.passwordsOnly=true,auth.enabled=true,auth.users.shop./shop/=readwrite,auth.passwords.root=one,auth.passwords.shop=two")
    release.copy_certificates()
    client = f"quoratectl --endpoints https://quorate.{release.namespace}.svc:2379 --cacert {release.namespace}/root.ca.crt"
    until("a user logs in over TLS without a certificate", lambda: release.attempt(f"{client} --user shop:two put /shop/a 1")[0])
    release.check("root's certificate is no login", "user name is empty" in release.ctl("get a")[1])
    release.check("backup.yaml logs in with root's password", *release.attempt("""kubectl apply --filename packaging/kubernetes/backup.yaml
        kubectl create job now --from=cronjob/quorate-backup; kubectl wait job/now --for=condition=Complete --timeout=3m"""))
