"""`quoratectl top`: on three members, on a screen of tmux, with users, against etcd, and under a real kube-apiserver."""

import argparse
import base64
import http.client
import json
import shlex
import ssl
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from groups.clusters.cluster import Cluster
from groups.security.tls import Authority, SecureServer, context_for
from groups.simulator.soak_job import Api, control_plane, process, until
from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

SCREEN_SECS_MAX = 30
# A key that would clear the screen and set the window's title.
HOSTILE = b"/\x1b[2J\x1b]0;owned\x07/"
HOSTILE_SHOWN = r"/\x1b[2J\x1b]0;owned\a/"
Json = dict[str, Any]


class Ctl:
    """quoratectl with the flags for one cluster."""

    def __init__(self, program: Path, endpoint: str, *flags: str) -> None:
        self.command = [str(program), "--endpoints", endpoint, *flags]

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self.command, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)

    def output(self, *words: str) -> str:
        done = self.run(*words)
        if done.returncode != 0:
            raise Problem(f"{' '.join(words)} failed: {done.stderr}")
        return done.stdout

    def top(self, *words: str) -> Json:
        counts: Json = json.loads(self.output("top", "--write-out", "json", *words))
        return counts


@contextmanager
def repeated(action: Callable[[], object], pause_secs: float) -> Iterator[None]:
    """Does `action` again and again on a thread."""
    stop = threading.Event()

    def loop() -> None:
        while not stop.wait(pause_secs):
            action()

    thread = threading.Thread(target=loop)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def post(port: int, source: str, path: str, **fields: bytes) -> None:
    """Calls the JSON gateway from the address `source`, on a new connection."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20, source_address=(source, 0))) as connection:
        connection.request("POST", path, json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}))
        connection.getresponse().read()


def names(rows: list[Json]) -> list[str]:
    return [row["name"] for row in rows]


class Tmux:
    """A shell in a window of 80 columns, on a tmux server of its own."""

    def __init__(self, work: Path) -> None:
        self.command = [install.debian_tool("tmux", "tmux"), "-u", "-f", "/dev/null", "-S", str(work / "tmux")]

    def run(self, *words: str) -> str:
        return subprocess.run([*self.command, *words], capture_output=True, text=True, check=True, timeout=60).stdout

    def __enter__(self) -> "Tmux":
        self.run("new-session", "-d", "-x", "80", "-y", "24", "env PS1='$ ' HISTFILE=/dev/null bash --norc")
        return self

    def __exit__(self, *_: object) -> None:
        self.run("kill-server")

    def expect(self, report: Report, name: str, keys: list[str], holds: Callable[[str], object]) -> str:
        """Presses `keys`, and waits for a screen of which `holds` is true."""
        if keys:
            self.run("send-keys", *keys)
        deadline = time.monotonic() + SCREEN_SECS_MAX
        while not holds(screen := self.run("capture-pane", "-p")) and time.monotonic() < deadline:
            time.sleep(0.1)
        report.check(f"top in tmux: {name}", holds(screen), screen)
        return screen


def first_row(screen: str) -> str:
    """The name in the line after the titles of the columns."""
    rows = screen.partition("TIME/S\n")[2].split()
    return rows[0] if rows else ""


def check_screen(report: Report, ctl: Ctl, work: Path) -> None:
    script = work / "top.sh"
    script.write_text(f'before=$(stty -g); clear; {shlex.join(ctl.command)} top --interval 1s; echo "status $?"\n[ "$(stty -g)" = "$before" ] && echo sane\n')
    with Tmux(work) as tmux:
        start = [f"sh {script}", "Enter"]
        tmux.expect(report, "the busiest prefix comes first", start, lambda screen: first_row(screen) == "/shop/cart/" and HOSTILE_SHOWN in screen)
        report.check("top in tmux: a key sets no title", "owned" not in tmux.run("display-message", "-p", "#{pane_title}"))
        tmux.expect(report, "Tab shows the clients", ["Tab"], lambda screen: "\nCLIENT" in screen and first_row(screen) == "127.0.0.7")
        tmux.expect(report, "s sorts", ["Left", "s", "s", "s"], lambda screen: "by watchers" in screen and first_row(screen) == "/config/")
        tmux.expect(report, "Down chooses a row", ["Down"], lambda screen: "by watchers" in screen and "Busiest: list /shop/cart/" in screen)
        tmux.expect(report, "Enter looks inside", ["Enter"], lambda screen: "below /shop/cart/" in screen and "/config/" not in screen)
        tmux.expect(report, "Escape goes back", ["Escape"], lambda screen: "below" not in screen and "/config/" in screen)
        paused = tmux.expect(report, "p pauses", ["p"], lambda screen: "PAUSED" in screen)
        time.sleep(2.5)
        tmux.expect(report, "a paused screen stays", [], lambda screen: screen == paused)
        tmux.run("resize-window", "-x", "20", "-y", "4")
        tmux.expect(report, "a tiny window works", ["p"], lambda screen: screen.startswith("3 of 3") and "…" in screen)
        tmux.run("resize-window", "-x", "120", "-y", "30")
        tmux.expect(report, "the table grows with the window", [], lambda screen: any(len(line) == 120 and "TIME/S" in line for line in screen.splitlines()))
        has_ended = "status 0\nsane"
        tmux.expect(report, "q restores the terminal, and leaves what to type next", ["q"], lambda screen: has_ended in screen and "Next:\n" in screen)
        tmux.expect(report, "it starts again", start, lambda screen: "TIME/S" in screen)
        tmux.expect(report, "Ctrl-C restores the terminal", ["C-c"], lambda screen: has_ended in screen and "TIME/S" not in screen)


def check_learner(report: Report, ctl: Ctl, at_learner: Ctl, cluster: Cluster) -> None:
    """Adds the learner m4, and stops it at the end."""
    until("the learner is added", lambda: ctl.run("member", "add", "m4", "--learner", "--peer-urls", cluster.peer("m4")).returncode == 0)
    with cluster.make("m4", {name: ports[1] for name, ports in cluster.ports.items()}) as learner:
        learner.state = "existing"
        learner.start()
        until("the learner counts", lambda: ctl.output("top", "--interval", "100ms").startswith("4 of 4 members"))
        text = at_learner.output("top", "--interval", "100ms")
        report.check("top: a learner counts with the others, and alone if it is the endpoint", text.startswith("1 of 1 members"), text)
        learner.stop()
        learner.flags = ["--advertise-client-urls", cluster.endpoint("m2")]
        learner.start()
        until("top notices the wrong URL", lambda: "Without m4: another member responds" in ctl.output("top", "--interval", "100ms"))
        report.ok("top: a member at whose URL another one responds does not count twice")


def check_cluster(report: Report, options: argparse.Namespace, work: Path) -> None:
    with Cluster(options.server, work / "cluster", {name: free_ports(2) for name in ("m1", "m2", "m3", "m4")}, []) as cluster:
        ports = [cluster.ports[name][0] for name in cluster.members]
        ctl = Ctl(options.ctl, cluster.endpoint("m1"))
        ctl.output("put", "/shop/cart/1", "secret" * 1000)
        quiet = ctl.output("top", "--interval", "100ms")
        report.check("top: an idle cluster says so", "No calls and no watchers." in quiet, quiet)

        def list_carts() -> None:
            for port in ports[:2]:
                post(port, "127.0.0.7", "/v3/kv/range", key=b"/shop/cart/", range_end=b"/shop/cart0")

        def write() -> None:
            for key in (HOSTILE + b"x", b"/config/flag"):
                post(ports[0], "127.0.0.8", "/v3/kv/put", key=key, value=b"secret")

        watch = [*Ctl(options.ctl, cluster.endpoint("m2")).command, "watch", "--prefix", "/config/"]
        with process([*watch], work / "watch.log"), repeated(list_carts, 0.05), repeated(write, 0.3):
            until("the watch has an event", (work / "watch.log").read_text)
            counts = ctl.top()
            busiest = [counts["details"][0][name] for name in ("operation", "prefix", "client")]
            report.check("top: it finds the client that lists in a loop", busiest == ["list", "/shop/cart/", "127.0.0.7"], counts)
            config = next(row for row in counts["prefixes"] if row["name"] == "/config/")
            is_added = config["watchers"] == 1 and config["events_per_second"] > 0 and config["calls_per_second"] > 0
            report.check("top: a row has the puts at one member and the watcher at another", is_added, config)
            text = ctl.output("top", "--once")
            is_text = all(len(line) <= 80 and line.isprintable() for line in text.splitlines()) and HOSTILE_SHOWN in text
            report.check("top: --once has 80 columns of text, and no value", is_text and "secret" not in text + json.dumps(counts), text)
            inside = ctl.top(*shlex.split(counts["next"][0])[2:])
            report.check("top: the command that it proposes shows only that prefix", names(inside["prefixes"]) == ["/shop/cart/"], inside)
            check_screen(report, ctl, work)
        check_learner(report, ctl, Ctl(options.ctl, cluster.endpoint("m4")), cluster)
        cluster.members["m3"].kill()
        text = ctl.output("top", "--once", "--interval", "200ms")
        report.check("top: a member that is down is named", text.startswith("2 of 4 members") and "Without m3: " in text and "refused" in text, text)
        cluster.members["m2"].kill()
        text = ctl.output("top", "--once", "--interval", "200ms")
        report.check("top: it works without a quorum", text.startswith("1 of 4 members"), text)
        for words in (["--sort", "size"], ["--interval", "0"], ["--interval", "2m"], ["--depth", "0"], ["a", "b"], ["k" * 161], ["-w", "fields"]):
            done = ctl.run("top", *words)
            report.check(f"top: {' '.join(words):.20} is refused in one line", done.returncode != 0 and done.stderr.count("\n") == 1 and not done.stdout, done)


def check_users(report: Report, options: argparse.Namespace, work: Path) -> None:
    """Over TLS, and with a port that has only gRPC."""
    authority = Authority(work / "certificates")
    (certificate, key), (*ports, http_port) = authority.issue("member", "IP:127.0.0.1"), free_ports(3)
    flags = [f"--cert-file={certificate}", f"--key-file={key}", f"--listen-client-http-urls=https://127.0.0.1:{http_port}"]
    with SecureServer(options.server, work / "secure", ports, flags, context=context_for(authority.ca)) as server:
        server.spawn()
        until("the member serves", lambda: "serving client traffic securely" in server.log_text())
        nobody, ann, root = (Ctl(options.ctl, server.endpoint, "--cacert", authority.ca, "--user", user) for user in ("", "ann:a", "root:r"))
        for line in ("user add root:r", "user add ann:a", "role add all", "role grant-permission all read / --prefix", "user grant-role ann all"):
            nobody.output(*line.split())
        nobody.output("auth", "enable")
        for name, ctl in (("no login", nobody), ("another user", ann)):
            done = ctl.run("top")
            report.check(f"top: {name} is told that it needs root", done.returncode == 1 and "add --user root" in done.stderr and not done.stdout, done)
        with process([*ann.command, "watch", "/a/b"], work / "ann.log"):
            until("root sees the watcher of ann", lambda: [(row["name"], row["watchers"]) for row in root.top()["users"]] == [("ann", 1)])
        report.ok("top: root sees the user of a watch, over TLS at a port for gRPC only")
        with Tmux(work / "certificates") as tmux:
            tmux.expect(report, "root logs in", [shlex.join([*root.command, "top", "--interval", "500ms"]), "Enter"], lambda screen: "1 of 1" in screen)
            # A new password ends the user's tokens, even if it is the same.
            subprocess.run([*root.command, "user", "passwd", "root", "--interactive=false"], input=b"r\n", capture_output=True, check=True)
            with repeated(lambda: ann.run("get", "/later/x"), 0.1):
                tmux.expect(report, "it logs in again when its token has ended", [], lambda screen: "/later/" in screen and "1 of 1" in screen)


def check_etcd(report: Report, options: argparse.Namespace, work: Path) -> None:
    for name, etcd in (("3.4", install.etcd()), ("3.7", install.etcd37())):
        with Server(etcd, work / f"etcd-{name}", free_ports(2)) as server:
            done = Ctl(options.ctl, server.start().endpoint).run("top")
            is_said = done.returncode == 1 and "this is an etcd" in done.stderr and done.stderr.count("\n") == 1
            report.check(f"top: against etcd {name} it says in a sentence that it cannot", is_said, done)


def read_as(api: Api, token: str, path: str) -> str:
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=api.certificate))
    request = urllib.request.Request(api.url + path, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({}), https).open(request, timeout=60) as response:
        return str(response.read().decode())


def account_for_events(api: Api) -> str:
    """Makes the account `lister`, which may list the events of the namespace `shop`. Returns its token."""
    named, rbac = {"metadata": {"name": "lister"}}, "/apis/rbac.authorization.k8s.io/v1/namespaces/shop"
    api.call("POST", "/api/v1/namespaces/shop/serviceaccounts", named)
    api.call("POST", f"{rbac}/roles", {**named, "rules": [{"apiGroups": [""], "resources": ["events"], "verbs": ["list"]}]})
    binding = {"roleRef": {"kind": "Role", "name": "lister"}, "subjects": [{"kind": "ServiceAccount", "name": "lister"}]}
    api.call("POST", f"{rbac}/rolebindings", {**named, **binding})
    return str(api.call("POST", "/api/v1/namespaces/shop/serviceaccounts/lister/token", {"spec": {}})["status"]["token"])


def check_kubernetes(report: Report, options: argparse.Namespace, work: Path) -> None:
    with control_plane(options.server, work) as api:
        ctl = Ctl(options.ctl, api.store)
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
        token = account_for_events(api)
        for number in range(20):
            about = {"kind": "Pod", "namespace": "shop", "name": "web"}
            api.call("POST", "/api/v1/namespaces/shop/events", {"metadata": {"name": f"e{number}"}, "involvedObject": about, "message": "secret" * 100})
        # kube-apiserver has no cache for events, so each list reaches the store.
        with repeated(lambda: read_as(api, token, "/api/v1/namespaces/shop/events"), 0.01):
            counts, text = ctl.top("--interval", "4s"), ctl.output("top", "--limit", "3")
            proposed = counts["next"][-1].removeprefix("kubectl get --raw ")
            until("the proposed command names the account", lambda: "system:serviceaccount:shop:lister" in read_as(api, api.token, proposed))
            report.ok("top: the kubectl command that it proposes names the account of the loop")
        found = (counts["resources"][0]["name"], counts["resources"][0]["mostly"], counts["namespaces"][0]["name"])
        report.check("top: it finds the resource and the namespace that a client of kube-apiserver lists in a loop", found == ("events", "list", "shop"), text)
        watched = {row["name"] for row in counts["resources"] if row["watchers"]}
        report.check("top: it has the watches of kube-apiserver by resource", {"pods", "nodes", "services", "secrets"} <= watched, watched)
        # For a list from its cache, kube-apiserver asks the store only for the revision.
        with repeated(lambda: api.call("GET", "/api/v1/namespaces/shop/configmaps"), 0.03):
            counts = ctl.top("--interval", "4s", "--sort", "calls")
        report.check("top: it finds the resource of a loop that the cache serves", names(counts["resources"])[0] == "configmaps", counts["details"][:5])


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    report.test(check_cluster, options, work)
    report.test(check_users, options, work)
    report.test(check_etcd, options, work)
    report.test(check_kubernetes, options, work)
