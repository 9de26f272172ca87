"""The packages on clean Debian systems that have etcd: no service bootstraps a cluster beside etcd's data, and
`quorate-take-over` continues with that data, or changes nothing."""

import argparse
import re
from contextlib import ExitStack
from pathlib import Path

from groups.packaging import settings_files
from groups.packaging.installed import (
    CONF,
    GUIDE_CONF,
    GUIDE_UNIT,
    GUIDE_UNIT_WITH_FLAGS,
    NEW,
    UNIT,
    build,
    exists,
    initial_cluster,
    journal,
    start_together,
    state,
    until,
    value,
)
from groups.packaging.operating import DATA
from groups.security.tls import Authority
from harness import install
from harness.machine import Machine, Network
from harness.report import Report

DEBIAN_DATA = "/var/lib/etcd/default"
# The second port shows that the settings count.
TWO_PORTS = 'ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379\nETCD_LISTEN_CLIENT_URLS="http://127.0.0.1:2379,http://127.0.0.1:4001"'


def with_debians_etcd(host: Machine, settings: str = "") -> None:
    """Afterwards etcd serves, and the key `who` has the value `etcd`."""
    host.run("apt-get", "install", "--yes", "etcd-server")
    if settings:
        host.write("/etc/default/etcd", settings)
        host.run("systemctl", "restart", "etcd")
    mark(host)


def mark(host: Machine) -> None:
    until("etcd serves", lambda: host.try_etcdctl("put", "who", "etcd").returncode == 0, host, "etcd")


def files(host: Machine, *folders: str) -> str:
    """Names, owners, modes and contents."""
    return host.run("find", *folders, "-printf", r"%p %u %g %m\n", "-type", "f", "-exec", "cksum", "{}", "+")


def check_refused_start(report: Report, host: Machine, unit: str, title: str, advice: str) -> None:
    done = host.try_run("systemctl", "start", unit)
    until("the log has the reason", lambda: done.returncode == 0 or advice in journal(host, unit), host, unit)
    host.run("systemctl", "stop", unit)
    report.check(title, done.returncode != 0 and not exists(host, f"{DATA}/member"), journal(host, unit))


def check_refused(report: Report, host: Machine, title: str, advice: str) -> str:
    """etcd must not even have been stopped. Returns the message."""
    def seen() -> str:
        return files(host, "/etc/quorate", "/var/lib/quorate") + host.run("systemctl", "show", "--property=MainPID,UnitFileState", "etcd")

    before = seen()
    done = host.try_run("quorate-take-over")
    report.check(f"take-over: refused: {title}", done.returncode == 1 and advice in done.stderr and seen() == before, done)
    return done.stderr


def check_taken(report: Report, host: Machine, unit: str, title: str, said: object = "") -> None:
    """The service runs quorate as its own user on etcd's data, and only this service starts with the machine."""
    other = "etcd" if unit == "quorate" else "quorate"
    process = host.run("sh", "-c", f"pid=$(systemctl show --value --property MainPID {unit}); readlink /proc/$pid/exe; stat -c %U /proc/$pid; true")
    enabled = [name for name in (unit, other) if exists(host, f"/etc/systemd/system/multi-user.target.wants/{name}.service")]
    right = process.endswith("/bin/quorate\nquorate\n") and enabled == [unit] and value(host, "who") == "etcd"
    report.check(title, right, f"{said}\n{process}{enabled}\n{journal(host, unit)}")


def check_beside(report: Report, packages: dict[str, list[Path]], work: Path) -> None:
    """The package quorate, beside Debian's etcd."""
    with Machine(work, "beside") as host:
        settings_files.check_systemd(report, host)
        with_debians_etcd(host, f'{TWO_PORTS}\r\nDAEMON_ARGS="--max-wals 7 -quota-backend-bytes=123456789"')
        host.run("apt-get", "install", "--yes", *host.copy(packages["deb"][0]))
        host.run("systemctl", "stop", "etcd")
        check_refused_start(report, host, "quorate", "take-over: the service quorate bootstraps no cluster beside etcd's data", "run quorate-take-over")
        done = host.try_run("env", "SYSTEMCTL_SKIP_REDIRECT=yes", "/etc/init.d/quorate", "start")
        report.check("take-over: nor does the init script", done.returncode == 1 and "run quorate-take-over" in done.stderr, done)
        host.run("sh", "-c", f"mkdir {DATA} && mv {DEBIAN_DATA} {DATA}")
        check_refused_start(report, host, "quorate", "take-over: nor above data that mv has put one folder too deep", f"{DATA}/default has one")
        host.run("mv", f"{DATA}/default", DEBIAN_DATA)
        host.run("systemctl", "start", "etcd")

        host.write(f"{DATA}/note", "")
        check_refused(report, host, "the target exists", f"{DATA} exists")
        host.write(f"{DATA}/member/wal/0.wal", "")
        check_refused(report, host, "the target has a member", "has a member already")
        host.run("rm", "-r", DATA)
        conf = host.run("cat", CONF)
        host.write(CONF, "ETCD_FORCE_NEW_CLUSTER=true\n")
        check_refused(report, host, "a setting is left from a trial", "sets ETCD_FORCE_NEW_CLUSTER")
        host.write(CONF, conf)
        settings = (host.root / "etc/default/etcd").read_bytes().decode()
        host.write("/etc/default/etcd", settings + "\nETCD_HEARTBEAT_INTERVAL=900\n")
        check_refused(report, host, "a setting is refused", "--election-timeout[1000ms]")
        host.write("/etc/default/etcd", settings)
        said = host.run("quorate-take-over", "--dry-run")
        report.check("take-over: a dry run prints the settings", 'ETCD_MAX_WALS="7"' in said and state(host, "etcd") == "active", said)
        host.run("mkdir", f"{DEBIAN_DATA}/member.etcd")
        done = host.try_run("quorate-take-over")
        until("etcd is back", lambda: state(host, "etcd") == "active", host, "etcd")
        report.check("take-over: if the conversion is refused, etcd continues", done.returncode == 1 and value(host, "who") == "etcd", done)
        host.run("rmdir", f"{DEBIAN_DATA}/member.etcd")

        check_taken(report, host, "quorate", "take-over: Debian's etcd becomes the service quorate", host.run("quorate-take-over"))
        metrics = host.get("http://127.0.0.1:4001/metrics")
        report.check("take-over: variables and flags of etcd count", re.search(r"quota_backend_bytes 1\.?23456789", metrics) is not None, host.run("cat", CONF))
        done = host.try_run("quorate-take-over")
        report.check("take-over: a second run is refused", done.returncode == 1 and "already" in done.stderr and state(host) == "active", done)
        host.run("apt-get", "purge", "--yes", "etcd-server")
        host.run("systemctl", "restart", "quorate")
        check_taken(report, host, "quorate", "take-over: purging etcd-server removes neither data nor settings")


def check_over(report: Report, packages: dict[str, list[Path]], work: Path) -> None:
    """The package quorate-etcd, in place of Debian's etcd."""
    ways = {
        "quorate-take-over": "quorate-take-over",
        "ETCD_CONVERT=true": "echo ETCD_CONVERT=true >>/etc/default/etcd && systemctl start etcd",
        "quorateutl convert": f"quorateutl convert --data-dir {DEBIAN_DATA} && systemctl start etcd",
    }
    for number, (way, commands) in enumerate(ways.items()):
        with Machine(work, f"over{number}") as host:
            with_debians_etcd(host, f"{TWO_PORTS}\n{f'ETCD_DATA_DIR={DEBIAN_DATA}' * (number % 2)}\n")
            said = host.run("apt-get", "install", "--yes", *host.copy(*packages["deb"]))
            before = files(host, "/var/lib/etcd")
            check_refused_start(report, host, "etcd", "quorate-etcd: the service bootstraps no cluster beside etcd's data", "run quorate-take-over")
            report.check("quorate-etcd: the data is untouched, as apt has said", files(host, "/var/lib/etcd") == before and "untouched" in said, said)
            check_taken(report, host, "etcd", f"quorate-etcd: it continues after {way}", host.try_run("sh", "-c", commands))
            host.run("apt-get", "purge", "--yes", "etcd-server")
            host.run("systemctl", "restart", "etcd")
            host.etcdctl("--endpoints=127.0.0.1:4001", "get", "who")
            check_taken(report, host, "etcd", "quorate-etcd: and after etcd-server is purged")


def check_guide(report: Report, packages: dict[str, list[Path]], work: Path) -> None:
    """The guides' settings file with the service of quorate-etcd, and no other step."""
    for kind, command in (("deb", "apt-get install --yes"), ("rpm", "rpm --force-debian --nodeps --install")):
        with Network() as network, Machine(work, f"guide-{kind}") as host:
            network.connect(host, "10.0.0.1/24")
            host.run(*command.split(), *host.copy(*packages[kind]))
            conf = GUIDE_CONF.format(number=1, initial=initial_cluster(1), kind="new")
            host.run("tee", "/etc/etcd/etcd.conf", given=conf)
            host.try_run("systemctl", "start", "etcd")
            right = host.try_etcdctl("put", "a", "1").returncode == 0 and exists(host, "/var/lib/etcd/default.etcd/member")
            report.check(f"quorate-etcd: {kind}: the guides' /etc/etcd/etcd.conf starts", right, journal(host, "etcd"))
            # Earlier versions did not read Debian's file, and their manual moved the data.
            host.run("sh", "-ec", f"systemctl stop etcd; mv /var/lib/etcd/default.etcd {DATA}; mv /etc/etcd/etcd.conf /etc/default/etcd")
            host.try_run("systemctl", "start", "etcd")
            report.check(f"quorate-etcd: {kind}: data that was moved by hand is still found", value(host, "a") == "1", journal(host, "etcd"))


def with_own_unit(host: Machine, unit: str) -> None:
    """Installs etcd as from its tarball, with the unit of a guide."""
    host.run("install", *host.copy(Path(install.etcd())), "/usr/local/bin/etcd")
    host.run("useradd", "--system", "etcd")
    host.run("install", "--directory", "--owner", "etcd", "--mode", "0700", "/var/lib/etcd")
    host.write(UNIT, unit.replace("/usr/bin/etcd", "/usr/local/bin/etcd"))
    host.run("systemctl", "enable", "etcd")


def check_cluster(report: Report, packages: dict[str, list[Path]], work: Path) -> None:
    """Three members of etcd 3.4 with units of their own: settings in RHEL's file, in flags, and in YAML with a key."""
    with Network() as network, ExitStack() as running:
        one, two, three = hosts = [running.enter_context(Machine(work, f"own{number}")) for number in (1, 2, 3)]
        for number, host in enumerate(hosts, 1):
            network.connect(host, f"10.0.0.{number}/24")
        initial = initial_cluster(1, 2, 3)
        one.write("/etc/etcd/etcd.conf", GUIDE_CONF.format(number=1, initial=initial, kind="new"))
        with_own_unit(one, GUIDE_UNIT.replace("/usr/bin/etcd", r"/usr/bin/etcd --max-wals=\"${WALS}\"").replace("User=", "Environment=WALS=7\nUser="))
        with_flags = GUIDE_UNIT_WITH_FLAGS.format(number=2, initial=initial, kind="new")
        with_own_unit(two, with_flags.replace("/var/lib/etcd/default.etcd", "data -wal-dir /var/lib/etcd/log"))
        with_own_unit(three, GUIDE_UNIT.replace("/usr/bin/etcd", "/usr/bin/etcd --config-file /etc/etcd/etcd.yaml"))
        three.write("/etc/etcd/etcd.yaml", f"""\
name: etcd3
data-dir: '/var/lib/etcd' # all of it
listen-peer-urls: http://10.0.0.3:2380
initial-advertise-peer-urls: http://10.0.0.3:2380
listen-client-urls: http://127.0.0.1:2379,https://10.0.0.3:2379
advertise-client-urls: https://10.0.0.3:2379
initial-cluster: {initial}
client-transport-security:
  cert-file: /etc/etcd/tls/member.crt
  key-file: /etc/etcd/tls/member.key
""")
        for made, name in zip(Authority(work / "authority").issue("member", "IP:10.0.0.3"), ("crt", "key"), strict=True):
            three.write(f"/etc/etcd/tls/member.{name}", Path(made).read_text())
        three.run("sh", "-c", "chown -R etcd /etc/etcd/tls && chmod 0700 /etc/etcd/tls /etc/etcd/tls/member.key")
        start_together(hosts)
        mark(one)

        one.run("rpm", "--force-debian", "--nodeps", "--install", *one.copy(packages["rpm"][0]))
        three.run("apt-get", "install", "--yes", *three.copy(packages["deb"][0]))
        two.run("sh", "-ec", "tar -xf $0 && quorate-*/install.sh", *two.copy(*packages["tar"]))
        take_over = {one: "quorate-take-over", two: "/usr/local/bin/quorate-take-over", three: "quorate-take-over"}
        two.run("sh", "-ec", re.findall(r"`(.*)`", two.try_run(take_over[two]).stderr)[0])
        for what in ("reach", "read"):
            said = check_refused(report, three, f"the user quorate cannot {what} the key", f"cannot {what} /etc/etcd/tls/member")
            three.run("sh", "-ec", re.findall(r"`(.*)`", said)[0])
        done = one.try_run("quorate-take-over")
        until("etcd is back", lambda: state(one, "etcd") == "active", one, "etcd")
        right = done.returncode == 1 and not exists(one, "/var/lib/etcd/default.etcd/member.etcd")
        report.check("take-over: one member of a running etcd 3.4 is refused, and etcd continues", right, done)

        for host in hosts:
            host.run("systemctl", "stop", "etcd")
        check_refused_start(report, one, "quorate", "take-over: rpm: no cluster is bootstrapped beside etcd's data", "run quorate-take-over")
        check_refused_start(report, two, "quorate", "take-over: tarball: no cluster is bootstrapped beside etcd's data", "run quorate-take-over")
        said = {host: host.try_run(take_over[host]) for host in hosts}
        report.check("take-over: the first member waits for the others", "still waits" in said[one].stdout, said[one])
        for host, title in zip(hosts, ("rpm, with RHEL's file", "tarball, with flags", "deb, with YAML"), strict=True):
            until("the member serves", lambda host=host: state(host) == "active" or said[host].returncode != 0, host)
            check_taken(report, host, "quorate", f"take-over: {title}", said[host])
        report.check("take-over: a flag gets the value of its variable", 'ETCD_MAX_WALS="7"' in one.run("cat", CONF), one.run("cat", CONF))
        check_refused(report, one, "a second run, if the data has not moved", "already")
        two.run("sh", "-ec", "ETCD_NAMES=yes quorate-*/install.sh")
        report.check("take-over: the tarball keeps the program of etcd", "3.4" in two.run("/usr/local/bin/etcd.before-quorate", "--version"))


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    install.debian_tool("rpmbuild", "rpm")
    packages = {kind: build(script, options, work, NEW) for kind, script in (("deb", "deb.sh"), ("rpm", "rpm.sh"), ("tar", "dist.sh"))}
    for part in (check_beside, check_over, check_guide, check_cluster):
        report.test(part, packages, work)
