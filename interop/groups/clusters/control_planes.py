"""docs/control-planes.md as printed, with two real kube-apiservers and Prometheus. The tenant `b` works all the while."""

import argparse
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from groups.packaging.packages import MONITORING, of_prometheus
from groups.packaging.pages import block, follow_with
from groups.restore.recovery_tools import LOOPBACK
from groups.simulator.soak_job import Api, until
from harness import install
from harness.report import Problem, Report
from harness.server import free_ports

PAGE = "control-planes.md"
# The page's ports, which are replaced by free ones.
PORTS = ["2379", "2380", "2381", "3379", "3380", "3381", "6443", "7443", "9090"]
CONFIGMAPS = "/api/v1/namespaces/default/configmaps"


class Reader:
    """Follows the page in one directory."""

    def __init__(self, report: Report, options: argparse.Namespace, work: Path, running: ExitStack) -> None:
        self.report, self.work, self.running = report, work, running
        self.ports = dict(zip(PORTS, free_ports(len(PORTS)), strict=True))
        programs = {
            "quorate": options.server, "quoratectl": options.ctl, "kube-apiserver": install.kubernetes_server() / "kube-apiserver",
            "kubectl": install.conda_program("kubernetes-client", "kubectl"), "openssl": install.debian_tool("openssl", "openssl"),
            "prometheus": of_prometheus("prometheus"), "promtool": of_prometheus("promtool"),
        }
        (work / "bin").mkdir()
        for name, program in programs.items():
            (work / "bin" / name).symlink_to(program)
        self.environment = {"PATH": f"{work / 'bin'}:{os.environ['PATH']}", "HOME": str(work)}

    def own(self, text: str) -> str:
        return re.sub(rf"\b({'|'.join(PORTS)})\b", lambda port: str(self.ports[port[0]]), text)

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        script = self.own(block(PAGE, "export ETCDCTL_CACERT") + command)
        return subprocess.run(["bash", "-ec", script], cwd=self.work, env=self.environment, input="", capture_output=True, text=True, timeout=300)

    def follow(self, text: str, own: dict[str, str] | None = None) -> str:
        return follow_with(self.report, self.run, PAGE, text, own)

    def write(self, name: str, text: str) -> None:
        (self.work / name).write_text(self.own(block(PAGE, text)))

    def start(self, name: str, text: str) -> "subprocess.Popen[bytes]":
        """Runs a block in a terminal of its own."""
        with open(self.work / f"{name}.log", "ab") as log:
            command = ["bash", "-c", "exec " + self.own(block(PAGE, text))]
            started = subprocess.Popen(command, cwd=self.work, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.running.enter_context(started)
        self.running.callback(started.kill)
        return started

    def page(self, port: str, path: str) -> str:
        try:
            with LOOPBACK.open(f"http://127.0.0.1:{self.ports[port]}{path}", timeout=10) as response:
                return str(response.read().decode())
        except OSError:
            return ""

    def start_member(self, name: str, metrics_port: str) -> None:
        member = self.start(name, f"sh member.sh {name}")
        until(f"{name} is ready", lambda: member.poll() is not None or self.page(metrics_port, "/readyz"))
        if member.poll() is not None:
            raise Problem((self.work / f"{name}.log").read_text()[-2000:])

    def api(self, tenant: str) -> Api:
        api = Api(self.ports["6443" if tenant == "a" else "7443"], self.work / tenant / "apiserver.crt")
        api.token = (self.work / tenant / "tokens.csv").read_text().split(",")[0]
        return api

    def start_api(self, tenant: str, text: str) -> "subprocess.Popen[bytes]":
        server = self.start(tenant, text)
        ready = f"kubectl --kubeconfig {tenant}/config get --raw /readyz"
        until(f"{tenant} is served", lambda: server.poll() is not None or (self.api(tenant).is_ready() and self.run(ready).returncode == 0))
        if server.poll() is not None:
            raise Problem((self.work / f"{tenant}.log").read_text()[-2000:])
        return server

    def query(self, expression: str) -> list[Any]:
        response = self.page("9090", "/api/v1/query?" + urllib.parse.urlencode({"query": expression}))
        return list(json.loads(response)["data"]["result"]) if response else []


@contextmanager
def bystander(report: Report, api: Api) -> Iterator[None]:
    """Changes and reads an object without any retry, and follows it with one watch."""
    created = api.call("POST", CONFIGMAPS, {"metadata": {"name": "counter"}, "data": {"n": "0"}})
    errors: list[str] = []
    written: list[str] = []
    seen: list[str] = []
    is_over = threading.Event()

    def write() -> None:
        while not is_over.wait(0.1):
            number = str(len(written) + 1)
            try:
                api.call("PATCH", f"{CONFIGMAPS}/counter", {"data": {"n": number}})
                written.append(number)
                found = [item["data"]["n"] for item in api.call("GET", CONFIGMAPS)["items"]]
                errors.extend([f"after {number}, the list has {found}"] if found != [number] else [])
            except (OSError, Problem) as error:
                errors.append(str(error))

    def watch() -> None:
        url = f"{api.url}{CONFIGMAPS}?watch=1&resourceVersion={created['metadata']['resourceVersion']}"
        https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=api.certificate))
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {api.token}"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), https).open(request) as events:
            while not (is_over.is_set() and seen[-1:] == ["last"]) and (line := events.readline()):
                seen.append(json.loads(line)["object"].get("data", {}).get("n", line.decode()))

    writer, watcher = threading.Thread(target=write, daemon=True), threading.Thread(target=watch, daemon=True)
    writer.start()
    watcher.start()
    try:
        yield
    finally:
        is_over.set()
        writer.join()
        api.call("PATCH", f"{CONFIGMAPS}/counter", {"data": {"n": "last"}})
        watcher.join(30)
    report.check(f"b has made {len(written)} changes and lists without an error", len(written) > 20 and not errors, errors[:5])
    report.check("the watch of b has seen each change once", seen == [*written, "last"], seen[-5:])


def stop(server: "subprocess.Popen[bytes]") -> None:
    server.send_signal(signal.SIGINT)
    server.wait(120)


def objects(api: Api) -> list[tuple[str, str]]:
    paths = [CONFIGMAPS, "/api/v1/namespaces", "/api/v1/services", "/apis/rbac.authorization.k8s.io/v1/clusterroles"]
    return [(item["metadata"]["name"], item["metadata"]["uid"]) for path in paths for item in api.call("GET", path)["items"]]


def check_monitoring(report: Report, reader: Reader) -> None:
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    for panel in (panel for panel in panels if re.search("quorate_(prefix|archive)", json.dumps(panel))):
        expression = panel["targets"][0]["expr"].replace("$job", ".*").replace("$instance", ".*").replace("$__rate_interval", "1m")
        until(f"the panel {panel['title']} has data", lambda expression=expression: reader.query(expression))
        report.ok(f"the dashboard's panel '{panel['title']}' has data")
    report.check("the cluster has no alarm", reader.run("quoratectl --endpoints $east alarm list").stdout == "")


def check_audit(report: Report, work: Path) -> None:
    text = (work / "east.audit.log").read_text()
    lines = [json.loads(line) for line in text.splitlines()]
    users = {(line.get("user"), str(line.get("key"))[:11]) for line in lines}
    is_named = {("a", "/tenants/a/"), ("b", "/tenants/b/"), ("root", "/tenants/a/"), ("a", "/tenants/b/")} <= users
    report.check("the audit log names the tenants, the operator and the refused read, and no value", is_named and "spoilt" not in text, users)


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    with ExitStack() as running:
        reader = Reader(report, options, work, running)
        reader.follow("store-ca")
        for name, text in {"limits": "bytes=20MB", "member.sh": "exec quorate", "apiserver.sh": "exec kube-apiserver", "prometheus.yml": "rule_files"}.items():
            reader.write(name, text)
        reader.start_member("east", "2381")
        reader.follow("get --prefix /tenants/b/")
        reader.follow("set-credentials")
        first = "apiserver.sh a 6443 https://127.0.0.1:2379"
        server = reader.start_api("a", first)
        reader.start_api("b", "apiserver.sh b")
        reader.follow("colour=blue")
        shutil.copy(MONITORING / "alerts.yaml", work)
        reader.start("prometheus", "--web.listen-address")
        with bystander(report, reader.api("b")):
            before = objects(reader.api("a"))
            # This moment stands for the one ten minutes ago.
            time.sleep(1)
            moment = time.time()
            time.sleep(1)
            reader.follow("--from-file junk")
            until("the alert is pending", lambda: reader.query('ALERTS{alertname="QuoratePrefixNearLimit"}'))
            reader.follow("top --once")
            check_monitoring(report, reader)

            reader.follow("10m ago", {"10m ago": f"{round((time.time() - moment) * 1000)}ms ago"})
            refused = reader.run(block(PAGE, "--replace --yes"))
            report.check("import refuses to write while kube-apiserver runs", refused.returncode == 1 and "running kube-apiserver" in refused.stderr, refused)
            stop(server)
            reader.follow("--replace --yes")
            server = reader.start_api("a", first)
            reader.follow("custom-columns")
            report.check("a has the objects of that moment, and no others", objects(reader.api("a")) == before, objects(reader.api("a")))
            reader.api("a").call("POST", CONFIGMAPS, {"metadata": {"name": "later"}, "data": {"large": "x" * 900_000}})
            before = objects(reader.api("a"))

            reader.start_member("west", "3381")
            reader.follow("$west auth apply")
            stop(server)
            reader.follow("import a.export")
            reader.start_api("a", "apiserver.sh a 6443 https://127.0.0.1:3379")
            reader.follow("jsonpath")
            reader.follow("del --prefix")
            report.check("a has the same objects in the other cluster", objects(reader.api("a")) == before, objects(reader.api("a")))
            reader.api("a").call("DELETE", f"{CONFIGMAPS}/later")
        check_audit(report, work)
