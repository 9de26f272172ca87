"""docs/kubernetes.md, run as printed. The test adds the disasters."""

import json
import re
import time

from groups.packaging.chart_release import CHART, IMAGE, Release
from harness import install
from harness.node import until

PAGE = (install.ROOT / "docs/kubernetes.md").read_text()


def blocks(heading: str, language: str) -> list[str]:
    section = PAGE.split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


def follow(release: Release, *sessions: str) -> None:
    """Runs each command. It must succeed, and print what the page shows."""
    for part in ("\n" + "".join(sessions)).replace("\\\n", "").split("\n$ ")[1:]:
        command, _, shown = part.partition("\n")
        if command.startswith("ctl()"):
            release.prelude += command + "\n"
        else:
            said = release.run(command)
            release.check("$ " + " ".join(command.split()), shown.strip() in said, said)


def page(release: Release) -> None:
    def section(heading: str) -> None:
        follow(release, *blocks(heading, "console"))

    release.add_claim("archive")
    section("Install")
    release.copy_certificates()
    release.user = "shop"
    release.check("a user has only its prefix", release.is_denied("put /other 1", "shop"))
    pods, first_voters = release.uids(), release.voters()
    with release.step("a rolling upgrade", seamless=True):
        section("Rolling upgrade")
    release.check("it replaces each pod and no member", not pods & release.uids() and release.voters() == first_voters)
    pods = release.uids()
    with release.step("3 to 5 to 3"):
        section("Scale")
    release.check("the first three pods were not restarted for that", (release.uids(), release.voters()) == (pods, first_voters))
    section("Back up")
    with release.step("one claim is lost"):
        section("One volume is lost")
        until("the member is replaced", lambda: release.voters().get("quorate-1") not in (None, first_voters["quorate-1"]))

    release.lose(1, 2, claims=True)
    with release.step("two claims are lost"):
        until("doctor names the way", lambda: "continueFrom" in release.attempt("ctl doctor")[1])
        section("The quorum is lost")

    release.run("ctl user add by-hand:secret")
    # The archive is half a second behind.
    time.sleep(3)
    release.lose(0, 1, 2, claims=True)
    with release.step("all claims are lost"):
        until("the pods name the way", lambda: "restore.enabled" in release.attempt("kubectl logs quorate-0")[1])
        release.check("no empty cluster serves", not release.voters() and not release.get("statefulset quorate")["status"].get("readyReplicas"))
        section("All volumes are lost")
    release.check("the users are back", "by-hand" in release.run("ctl user list") and release.is_denied("put /other 1", "shop"))

    [job] = release.get("pods --selector job-name=first-backup --field-selector status.phase=Succeeded")["items"]
    values = f"replicas=1,restore.enabled=true,restore.claim=quorate-backup,restore.snapshot={job['metadata']['name']}.db"
    release.run(f"helm install copy {CHART} --wait --set {values}")
    release.prelude = release.prelude.replace("quorate-0", "copy-quorate-0")
    release.check("a new release restores the snapshot of backup.yaml", "hello" in release.run("ctl get /shop/greeting"))


def dependency(release: Release) -> None:
    needs = [{"name": "quorate", "version": "*", "alias": "etcd", "condition": "etcd.enabled"}]
    described = json.dumps({"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": needs})
    release.run(f"mkdir --parents app/charts; cp --recursive {CHART} app/charts; cat >app/Chart.yaml", described)
    release.run(f"cat >app/values.yaml; helm install app app --wait --set {IMAGE.replace('image.', 'etcd.image.')}", *blocks("As a dependency", "yaml"))
    release.name, release.has_tls = "app-etcd", False
    release.check("a client without the password is refused", "user name is empty" in release.ctl("get a")[1])
    pod = release.pods()[0]
    found = pod["metadata"]["labels"]["team"], pod["spec"]["serviceAccountName"], pod["spec"]["containers"][0]["env"][-1]["name"]
    release.check("the pods have the label, the account and the variable", found == ("shop", "app-etcd", "ETCD_LOG_LEVEL"), found)
    release.password = "change-me"
    release.check("root logs in", *release.ctl("put a 1"))
    release.password = "changed"
    release.run("helm upgrade app app --reset-then-reuse-values --set etcd.auth.passwords.root=changed")
    until("the new password counts", lambda: release.ctl("get a")[0])

    release.lose(0, 1, 2, claims=True)
    responses: list[tuple[bool, str]] = []
    release.password = ""
    until("an empty cluster serves", lambda: responses.append(release.ctl("get a")) or "user name is empty" in responses[-1][1])
    release.check("after the loss of all claims nobody gets in without the password", not any(passed for passed, _ in responses))


def kubeadm(release: Release) -> None:
    heading = "Use Quorate as the etcd of kubeadm"
    (importing, upgrading), [settings] = blocks(heading, "console"), blocks(heading, "yaml")
    follow(release, importing)
    config = release.get("configmap kubeadm-config --namespace kube-system")
    config["data"]["ClusterConfiguration"] = re.sub(r"(?m)^etcd:\n( .*\n)+", settings, config["data"]["ClusterConfiguration"])
    release.run("kubectl replace --filename -", json.dumps(config))
    follow(release, upgrading)
    [container] = release.get("pod etcd-node --namespace kube-system")["spec"]["containers"]
    release.check("the control plane runs the new image", f"imageTag: {container['image'].rpartition(':')[2]}\n" in settings, container["image"])
    release.check("and has its data", *release.attempt(f"kubectl get namespace {release.namespace}"))
