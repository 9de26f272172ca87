"""What `make packages` builds, and the files for Kubernetes and Prometheus.

The short form builds the tarball and the container image, and runs three members as the StatefulSet has them. With
`--full`, packages are also installed on clean Debian systems (installed.py).
"""

import argparse
import gzip
import hashlib
import json
import os
import re
import shlex
import shutil
import subprocess
import tarfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from groups.packaging import installed, operating, settings_files
from groups.security.tls import Authority
from harness import install
from harness.install import ROOT
from harness.machine import Container, Network
from harness.report import Problem, Report

PACKAGING = ROOT / "packaging"
MANIFESTS = PACKAGING / "kubernetes"
MONITORING = PACKAGING / "monitoring"
MEMBERS = 3
METRICS_SECS_MAX = 15
COMMAND_SECS_MAX = 30
# Some of what each page must have: sections, and flags as items of a list.
MAN_PAGES = {
    "quorate": [".TP\n\\fB--data-dir", '.SS "quorate grpc-proxy start"'],
    "quoratectl": [".TP\n\\fB--endpoints", '.SS "quoratectl member add"', ".TP\n\\fB--peer-urls"],
    "quorateutl": ['.SS "quorateutl snapshot restore"', ".TP\n\\fB--bump-revision"],
    "quorate-take-over": [".TP\n\\fB--dry-run"],
    "etcdctl": ['.SS "quoratectl get"'],
}


def run(*command: str | Path, cwd: Path | None = None) -> tuple[bool, str]:
    """Runs a command. Returns whether it has succeeded, and its output."""
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    return done.returncode == 0, done.stdout


def check_tarball(report: Report, packages: Path, work: Path) -> None:
    report.check("packages: the checksums are right", *run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=packages))
    [tarball] = packages.glob("*.tar.gz")
    install.run(["tar", "--extract", "--file", str(tarball)], "unpacking the tarball", cwd=work)
    [folder] = work.iterdir()
    system = work / "system"
    environment = {**os.environ, "DESTDIR": str(system), "PREFIX": "/opt/quorate", "ETCD_NAMES": "yes"}
    install.run([str(folder / "install.sh")], "install.sh of the tarball", env=environment)
    programs = sorted(path.name for path in (system / "opt/quorate/bin").iterdir())
    expected = ["etcd", "etcdctl", "etcdutl", "quorate", "quorate-take-over", "quoratectl", "quorateutl"]
    works, said = run(system / "opt/quorate/bin/etcd", "--version")
    report.check("packages: the tarball installs itself under all names", works and programs == expected, f"{programs}\n{said}")
    for name, word in (("quorate", "--data-dir"), ("quoratectl", "quoratectl"), ("quorateutl", "quorateutl")):
        completion = (system / "opt/quorate/share/bash-completion/completions" / name).read_text()
        report.check(f"packages: the shell completes {name}", "complete -" in completion and word in completion, completion)
    for name, words in MAN_PAGES.items():
        page = gzip.decompress((system / f"opt/quorate/share/man/man1/{name}.1.gz").read_bytes()).decode().replace("\\-", "-")
        report.check(f"packages: the man page of {name} has its commands and flags", all(word in page for word in words), page)
    units = [(system / f"opt/quorate/lib/systemd/system/{name}.service").read_text() for name in ("quorate", "etcd")]
    right = "ExecStart=/opt/quorate/bin/quorate\n" in units[0] and "ExecStart=/opt/quorate/bin/etcd $DAEMON_ARGS\n" in units[1]
    report.check("packages: its services start the installed program", right, "\n".join(units))


def unpack(layout: Path, rootfs: Path) -> dict[str, Any]:
    """Unpacks a container image as an engine does: by its index, and with all hashes checked. Returns its configuration."""
    with tarfile.open(layout) as tar:
        def content(name: str) -> bytes:
            file = tar.extractfile(name)
            assert file is not None
            return file.read()

        def part(descriptor: dict[str, Any]) -> bytes:
            algorithm, digest = descriptor["digest"].split(":")
            data = content(f"blobs/{algorithm}/{digest}")
            if hashlib.new(algorithm, data).hexdigest() != digest or len(data) != descriptor["size"]:
                raise Problem(f"the image's part {digest} is damaged")
            return data

        [described] = json.loads(content("index.json"))["manifests"]
        manifest = json.loads(part(described))
        image = json.loads(part(manifest["config"]))
        for layer, diff in zip(manifest["layers"], image["rootfs"]["diff_ids"], strict=True):
            data = subprocess.run(["gzip", "--decompress", "--stdout"], input=part(layer), stdout=subprocess.PIPE, check=True).stdout
            if f"sha256:{hashlib.sha256(data).hexdigest()}" != diff:
                raise Problem(f"a layer does not have the hash {diff}")
            subprocess.run(["tar", "--extract", "--directory", rootfs, "--numeric-owner", "--same-permissions"], input=data, check=True)
    return image


class Image:
    """The container image, unpacked."""

    def __init__(self, layout: Path, rootfs: Path) -> None:
        rootfs.mkdir()
        self.rootfs = rootfs
        self.config = unpack(layout, rootfs)["config"]
        self.path = next(entry.removeprefix("PATH=") for entry in self.config["Env"] if entry.startswith("PATH="))

    def start(self, container: Container, command: list[str], user: int | None = None, variables: Sequence[str] = ()) -> None:
        default = int(self.config["User"].split(":")[0])
        container.start(command, default if user is None else user, self.config["WorkingDir"], self.path, variables)


def check_image(report: Report, image: Image, work: Path) -> None:
    with Container(work, "image", image.rootfs) as container:
        image.start(container, image.config["Cmd"])
        container.wait_ready()
        report.check("image: it runs without options, as its own user", container.etcdctl("put", "a", "1") == "OK\n")
        sockets = [line.split() for line in Path(f"/proc/{container.pid}/net/tcp").read_text().splitlines()[1:]]
        listening = {local.split(":")[0] for _, local, _, state, *_ in sockets if state == "0A"}
        report.check("image: without options it listens only on the loopback address", listening == {"0100007F"}, listening)
        owner = Path(f"/proc/{container.pid}").stat().st_uid
        report.check("image: the process is not root", owner == int(image.config["User"].split(":")[0]) != 0, owner)
    report.check("image: the Dockerfile has the same command, user and folder", is_built_by("FROM scratch", image), image.config)


def is_built_by(first_line: str, image: Image) -> bool:
    """Whether the stage of the Dockerfile with this first line has the settings of the image."""
    [stage] = [part.splitlines() for part in (PACKAGING / "Dockerfile").read_text().split("\n\n") if part.startswith(f"{first_line}\n")]
    return {f"CMD {json.dumps(image.config['Cmd'])}", f"USER {image.config['User']}", f"WORKDIR {image.config['WorkingDir']}"} <= set(stage)


def check_etcd_image(report: Report, image: Image, usual: Image, work: Path) -> None:
    """The tag that takes the place of etcd's image, on a volume that belongs to root, as an engine or a kubelet makes it."""
    with Container(work, "as-etcd", image.rootfs) as container:
        image.start(container, image.config["Cmd"])
        container.wait_ready()
        has_data = container.etcdctl("put", "a", "1") == "OK\n" and (container.work / "changed/var/lib/etcd/default.etcd/member").is_dir()
        report.check("etcd's image: it runs without options, with its data where etcd has it", has_data)
    volume = work / "volume-of-root"
    volume.mkdir(mode=0o755)

    def run_in(name: str, of: Image, *command: str) -> tuple[int, str]:
        with Container(work, name, of.rootfs) as container:
            container.mount(volume, "/etcd-data")
            of.start(container, list(command))
            assert container.process.stdout is not None
            return container.process.wait(COMMAND_SECS_MAX), container.process.stdout.read() + container.log.read_text()

    command = ["/usr/local/bin/etcd", "--data-dir=/etcd-data/data"]
    status, said = run_in("usual-on-volume", usual, *command)
    report.check("etcd's image: the usual tag cannot write to a volume of root", status != 0 and "permission denied" in said.lower(), said)
    with Container(work, "as-etcd-on-volume", image.rootfs) as container:
        container.mount(volume, "/etcd-data")
        image.start(container, command)
        container.wait_ready()
        report.check("etcd's image: this tag serves from it", container.etcdctl("put", "a", "1") == "OK\n" and (volume / "data/member").is_dir())
    for tool in ("etcdctl", "etcdutl"):
        status, said = run_in(tool, image, f"/usr/local/bin/{tool}", "version")
        report.check(f"etcd's image: it has {tool}", status == 0 and f"{tool} version" in said, said)
    report.check("etcd's image: the Dockerfile has the same command, user and folder", is_built_by("FROM scratch AS etcd", image), image.config)


def manifests(file: Path) -> list[dict[str, Any]]:
    """The objects of a manifest."""
    # The standard library does not read YAML.
    script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))"
    return json.loads(install.run([str(install.python_with("kubernetes")), "-c", script, str(file)], f"reading {file.name}"))


def expanded(container: dict[str, Any], fields: dict[str, str]) -> list[str]:
    """The command of a pod's container, with its variables replaced. `fields` has the values of the pod's fields."""
    values: dict[str, str] = {}

    def replaced(text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], text)

    for entry in container.get("env", []):
        if "secretKeyRef" in entry.get("valueFrom", {}):
            continue
        values[entry["name"]] = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]] if "valueFrom" in entry else replaced(entry["value"])
    return [replaced(word) for word in container["command"]]


def probe_urls(container: dict[str, Any]) -> Iterator[str]:
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
        request = container[kind]["httpGet"]
        yield f"http://127.0.0.1:{ports[request['port']]}{request['path']}"


def check_cluster(report: Report, image: Image, work: Path, full: bool) -> None:
    """Three members as the StatefulSet has them, the backup of the cluster, and the metrics that the alerts need."""
    stateful = next(each for each in manifests(MANIFESTS / "cluster.yaml") if each["kind"] == "StatefulSet")
    [container] = stateful["spec"]["template"]["spec"]["containers"]
    user = stateful["spec"]["template"]["spec"]["securityContext"]["runAsUser"]
    names = [f"{stateful['metadata']['name']}-{number}" for number in range(MEMBERS)]
    # The name service of a Kubernetes cluster responds with these names.
    hosts = "127.0.0.1 localhost\n" + "".join(
        f"10.0.0.{number} {name}.{stateful['spec']['serviceName']}.test.svc\n" for number, name in enumerate(names, 1)
    )
    with ExitStack() as running:
        network = running.enter_context(Network())
        members = [running.enter_context(Container(work, name, image.rootfs)) for name in names]
        for number, (name, member) in enumerate(zip(names, members, strict=True), 1):
            network.connect(member, f"10.0.0.{number}/24")
            member.write("/etc/hosts", hosts)
            image.start(member, expanded(container, {"metadata.name": name, "metadata.namespace": "test"}), user)
        for member in members:
            member.wait_ready()
        listed = members[0].etcdctl("member", "list")
        report.check("kubernetes: the members of the StatefulSet form a cluster", listed.count("started") == MEMBERS, listed)
        responses = [member.get(url) for member in members for url in probe_urls(container)]
        report.check("kubernetes: its probes succeed", set(responses) == {"ok\n"}, responses)
        check_backup(report, image, members[1], work)
        check_metrics(report, members)
        if not full:
            return
        # A member has lost its volume. It joins again as docs/membership.md says.
        [lost] = [line.split(", ")[0] for line in members[0].etcdctl("member", "list").splitlines() if names[-1] in line]
        members[-1].kill()
        # The others may have to elect a leader first.
        repeated(members[0], "get", "a", "--command-timeout", "1s")
        repeated(members[0], "member", "remove", lost)
        repeated(members[0], "member", "add", names[-1], f"--peer-urls=http://{names[-1]}.{stateful['spec']['serviceName']}.test.svc:2380")
        again = running.enter_context(Container(work, f"{names[-1]}-again", image.rootfs))
        network.connect(again, f"10.0.0.{MEMBERS}/24")
        again.write("/etc/hosts", hosts)
        command = expanded(container, {"metadata.name": names[-1], "metadata.namespace": "test"})
        image.start(again, [word.replace("-state=new", "-state=existing") for word in command], user)
        again.wait_ready()
        report.check("kubernetes: a member joins again with an empty volume", again.etcdctl("get", "a", "--print-value-only") == "1\n")


def repeated(member: Container, *words: str) -> None:
    """Runs a command of etcdctl until it succeeds. A cluster refuses some changes until its members have been connected for
    a few seconds."""
    deadline = time.monotonic() + COMMAND_SECS_MAX
    done = member.try_etcdctl(*words)
    while done.returncode != 0 and time.monotonic() < deadline:
        time.sleep(0.2)
        done = member.try_etcdctl(*words)
    if done.returncode != 0:
        raise Problem(f"etcdctl {' '.join(words)}: {done.stderr}")


def check_backup(report: Report, image: Image, member: Container, work: Path) -> None:
    job = next(each for each in manifests(MANIFESTS / "backup.yaml") if each["kind"] == "CronJob")
    _, save, status = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["initContainers"]
    folder = work / "backup"
    folder.mkdir()

    def run_job(container: dict[str, Any]) -> str:
        # It runs outside the container, where the service has no name.
        program, *words = expanded(container, {"metadata.name": "quorate-backup-1"})
        words = [word.replace("=quorate:", "=127.0.0.1:").replace("/backup", str(folder)) for word in words]
        return install.run([*member.network_only(), str(image.rootfs / "usr/bin" / program), *words], program)

    member.etcdctl("put", "a", "1")
    run_job(save)
    table = run_job(status)
    saved = (folder / "quorate-backup-1.db").exists() and "TOTAL KEYS" in table
    report.check("kubernetes: the commands of the backup job save a snapshot and check it", saved, table)


def check_full_backup_volume(report: Report, work: Path) -> None:
    """The job runs on a volume of 32 MiB, where each KiB stands for a MiB. A program that writes zeros replaces quoratectl."""
    job = next(each for each in manifests(MANIFESTS / "backup.yaml") if each["kind"] == "CronJob")
    pod = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    busybox = install.debian_tool("busybox", "busybox")
    volume, programs = work / "volume", work / "busybox"
    volume.mkdir()
    programs.mkdir()
    install.run([busybox, "--install", "-s", str(programs)], "busybox --install")
    steps = {
        "save": "head -c $((kib * 1024)) /dev/zero >/backup/$hour.db; touch -d @$((now + hour)) /backup/$hour.db",
        "check": "true",
    }
    hourly = "; ".join(steps.get(each["name"]) or shlex.join(each["command"]) for each in pod["initContainers"] + pod["containers"])
    # The database grows in steps, and a killed job has left its file.
    sizes = [2048] * 20 + [7000] * 6 + [10000] * 4
    script = f"""PATH={programs}; mount -t tmpfs -o size=32m tmpfs /backup; now=$(date +%s); hour=0; head -c 9000000 /dev/zero >/backup/killed.db.part
        for kib in {' '.join(map(str, sizes))}; do hour=$((hour + 1)); {hourly}; done; echo left: $(ls /backup)"""
    passed, said = run("unshare", "--mount", busybox, "sh", "-euc", script.replace("/backup", str(volume)))
    report.check("kubernetes: backups go on when the volume is too small for a week", passed and said.endswith(f"{len(sizes) - 1}.db {len(sizes)}.db\n"), said)


METRIC = re.compile(r"\b(?:etcd|grpc|process|os|go)_\w+")
# Labels are in braces, or in brackets that have nothing else.
LABELS = re.compile(r"\{[^}]*\}|\([\w, ]*\)")


def check_metrics(report: Report, members: list[Container]) -> None:
    """Each metric that an alert or the dashboard names must exist."""
    needed = {metric for expression in expressions() for metric in METRIC.findall(LABELS.sub("", expression))}
    # The metric of alarms appears with the first alarm.
    members[0].get("http://127.0.0.1:2379/v3/maintenance/alarm", '{"action": "ACTIVATE", "alarm": "NOSPACE"}')
    deadline = time.monotonic() + METRICS_SECS_MAX
    missing = needed
    # Members measure the time of their round trips every few seconds.
    while missing and time.monotonic() < deadline:
        time.sleep(0.2)
        shown = "".join(member.get("http://127.0.0.1:2381/metrics") for member in members)
        missing = needed - {re.split("[ {]", line)[0] for line in shown.splitlines() if not line.startswith("#")}
    report.check("monitoring: a member has each metric of the alerts and the dashboard", len(needed) > 0 and not missing, sorted(missing))


def expressions() -> list[str]:
    """The queries of the dashboard and the alerts."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    alerts = manifests(MONITORING / "alerts.yaml")[0]["groups"]
    return [target["expr"] for panel in panels for target in panel["targets"]] + [rule["expr"] for group in alerts for rule in group["rules"]]


def of_prometheus(name: str) -> Path:
    """Returns `prometheus` or `promtool`. Only the program is taken from the Debian package, because the package would start
    a server."""
    program = install.cache_dir() / "bin" / name
    with install.alone:
        if not program.exists():
            print(f"-- downloading {name}", flush=True)
            folder = install.cache_dir() / "prometheus"
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            install.apt_update()
            install.run(["apt-get", "download", "prometheus"], "downloading the package prometheus", cwd=folder)
            [package] = folder.glob("*.deb")
            install.run(["dpkg-deb", "--extract", str(package), str(folder)], "unpacking the package prometheus")
            program.parent.mkdir(exist_ok=True)
            (folder / "usr/bin" / name).rename(program)
            shutil.rmtree(folder)
    return program


def check_rules(report: Report, work: Path) -> None:
    tool = of_prometheus("promtool")
    report.check("monitoring: each alert fires when it should", *run(tool, "test", "rules", MONITORING / "alerts.test.yaml"))
    tested = set(re.findall(r"alertname: (\w+)", (MONITORING / "alerts.test.yaml").read_text()))
    alerts = set(re.findall(r"alert: (\w+)", (MONITORING / "alerts.yaml").read_text()))
    report.check("monitoring: each alert has a test", alerts == tested, alerts ^ tested)
    guide = (ROOT / "docs" / "troubleshooting.md").read_text()
    unexplained = sorted(alert for alert in alerts if f"`{alert}`" not in guide)
    report.check("monitoring: docs/troubleshooting.md explains each alert", not unexplained, unexplained)
    queries = {"groups": [{"name": "dashboard", "rules": [
        {"record": f"panel:{number}", "expr": query.replace("$__rate_interval", "5m")} for number, query in enumerate(expressions())
    ]}]}
    (work / "queries.yaml").write_text(json.dumps(queries))
    report.check("monitoring: Prometheus understands each query of the dashboard", *run(tool, "check", "rules", work / "queries.yaml"))


def check_static_pod(report: Report, image: Image, work: Path) -> None:
    """The member of a control plane, with certificates where kubeadm puts them."""
    [pod] = manifests(MANIFESTS / "static-pod.yaml")
    [container] = pod["spec"]["containers"]
    authority = Authority(work / "certificates")
    with Network() as network, Container(work, "control-plane", image.rootfs) as member:
        network.connect(member, "10.0.0.1/24")
        for name in ("server", "peer"):
            for file, target in zip(authority.issue(name, "IP:10.0.0.1,IP:127.0.0.1"), (f"{name}.crt", f"{name}.key"), strict=True):
                member.write(f"/etc/kubernetes/pki/etcd/{target}", Path(file).read_text())
        member.write("/etc/kubernetes/pki/etcd/ca.crt", Path(authority.ca).read_text())
        image.start(member, expanded(container, {}), container["securityContext"]["runAsUser"])
        member.wait_ready()
        cert, key = authority.issue("client")
        done = member.etcdctl("--endpoints", "https://10.0.0.1:2379", "--cacert", authority.ca, "--cert", cert, "--key", key, "put", "a", "1")
        report.check("kubernetes: the static pod serves a control plane with its certificates", done == "OK\n")
        responses = [member.get(url) for url in probe_urls(container)]
        report.check("kubernetes: its probes succeed", set(responses) == {"ok\n"}, responses)


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    if os.geteuid() != 0:
        raise Problem("these tests make namespaces and mounts: run them as root")
    if report.wants("flags"):
        report.check("docs/flags.md is current", *run(ROOT / "scripts" / "flags.py", "--check", options.server))
    if report.wants("manifests"):
        validate = install.python_with("kubernetes").parent / "kubernetes-validate"
        report.check("kubernetes: the manifests are valid", *run(validate, "--strict", "--quiet", *sorted(MANIFESTS.glob("*.yaml"))))
    report.test(check_rules, work)
    report.test(check_full_backup_volume, work)
    report.test(settings_files.check_parser, work)

    def made(kind: str) -> Path:
        make = ["make", "--directory", str(ROOT), kind, f"BINARY={options.server}"]
        install.run(make, f"make {kind}", env={**os.environ, "CARGO_TARGET_DIR": str(work / "target")})
        return work / "target" / "packages"

    if report.wants("image"):
        [as_etcd] = made("image").glob("*-etcd-image.tar")
        image = Image(as_etcd.with_name(as_etcd.name.replace("-etcd-", "-")), work / "rootfs")
        check_image(report, image, work)
        check_etcd_image(report, Image(as_etcd, work / "rootfs-etcd"), image, work)
        check_cluster(report, image, work, options.full)
        check_static_pod(report, image, work)
    if report.wants("tarball"):
        (work / "tarball").mkdir()
        check_tarball(report, made("dist"), work / "tarball")
    if options.full:
        installed.check(report, options, work)
    if options.full and report.wants("operating"):
        operating.check(report, options, work)
