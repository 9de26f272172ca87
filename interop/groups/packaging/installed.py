"""Packages on clean Debian systems, as an operator uses them: install, configure, upgrade, remove, purge. And the steps of
etcd's guides on three such systems, with the files as the guides have them. `machine.py` makes the systems.
"""

import argparse
import os
import re
import subprocess
import time
import tomllib
from collections.abc import Callable
from pathlib import Path

from harness import install
from harness.install import ROOT
from harness.machine import Machine, Network
from harness.report import Problem, Report

# For dpkg and rpm the tilde makes it older than NEW, also before the version in Cargo.toml is raised.
OLD = f"{install.PREVIOUS_VERSION}~previous"
NEW = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
PATIENCE_SECS = 30


def build(script: str, options: argparse.Namespace, work: Path, version: str) -> list[Path]:
    """Runs packaging/SCRIPT for the tested program, or for the previous release if `version` is OLD. Returns the new
    files: the program's package is the first one."""
    program = install.previous_quorate() if version == OLD else options.server
    out = work / f"{script}-{version}"
    out.mkdir()
    environment = {**os.environ, "VERSION": version, "DPKG_DEB_COMPRESSOR_TYPE": "none"}
    install.run([str(ROOT / "packaging" / script), str(program), str(out)], script, env=environment)
    return sorted(out.iterdir(), key=lambda file: "etcd" in file.name)


def until(what: str, holds: Callable[[], bool], host: Machine, unit: str = "quorate") -> None:
    deadline = time.monotonic() + PATIENCE_SECS
    while not holds():
        if time.monotonic() > deadline:
            raise Problem(f"{host.name}: not within {PATIENCE_SECS} s: {what}\n{journal(host, unit)}")
        time.sleep(0.1)


def journal(host: Machine, unit: str = "quorate") -> str:
    return host.try_run("journalctl", "--unit", unit, "--lines", "15", "--no-pager", "--output", "cat").stdout


def state(host: Machine, unit: str = "quorate") -> str:
    return host.try_run("systemctl", "is-active", unit).stdout.strip()


def main_process(host: Machine, unit: str = "quorate") -> str:
    return host.run("systemctl", "show", "--property", "MainPID", "--value", unit).strip()


def value(host: Machine, key: str) -> str:
    return host.etcdctl("get", key, "--print-value-only").strip()


CONF = "/etc/quorate/quorate.conf"
# Quotes of both kinds, none, comments, an empty value, and characters that are not ASCII.
SETTINGS = """\
# Die Einstellungen dieses Mitglieds 【设置】
ETCD_NAME="first"
ETCD_LISTEN_CLIENT_URLS='http://127.0.0.1:2379'
ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379
; another kind of comment
ETCD_WAL_DIR=""
#ETCD_NAME="second"
"""


def check_debian(report: Report, options: argparse.Namespace, work: Path) -> None:
    old, new = build("deb.sh", options, work, OLD), build("deb.sh", options, work, NEW)
    with Machine(work, "debian") as host:
        [package] = host.copy(old[0])
        done = host.try_run("apt-get", "install", "--yes", package)
        report.check("deb: it installs without a network, and asks nothing", done.returncode == 0, done.stdout + done.stderr)
        report.check("deb: the member does not start before it is configured", state(host) == "inactive" and "Edit /etc/quorate" in done.stdout, done.stdout)
        host.write(CONF, SETTINGS)
        host.run("systemctl", "enable", "--now", "quorate")
        # systemctl returns when the member serves, so the first request must succeed.
        report.check("deb: systemctl waits until the member serves", "OK" in host.etcdctl("put", "a", "1"))
        report.check("deb: quotes and comments of the settings mean the same as for etcd", ", first, " in host.etcdctl("member", "list"))
        owner = host.run("stat", "--format", "%U %a", "/var/lib/quorate", f"/proc/{main_process(host)}")
        report.check("deb: the member has a user of its own, and only that user can read the data", owner.split()[:3] == ["quorate", "700", "quorate"], owner)

        before = main_process(host)
        host.run("systemctl", "kill", "--signal", "KILL", "quorate")
        until("the member is back", lambda: state(host) == "active" and main_process(host) != before, host)
        report.check("deb: a killed member is started again with its data", value(host, "a") == "1")

        before = main_process(host)
        [package] = host.copy(new[0])
        host.run("apt-get", "install", "--yes", package)
        version = host.run("dpkg-query", "--show", "--showformat", "${Version}", "quorate")
        restarted = main_process(host) != before and state(host) == "active"
        report.check("deb: an upgrade restarts the member with the new program", restarted and version == NEW, journal(host))
        report.check("deb: an upgrade keeps the settings and the data", host.run("cat", CONF) == SETTINGS and value(host, "a") == "1")

        host.run("apt-get", "remove", "--yes", "quorate")
        left = not exists(host, "/usr/bin/quorate") and host.run("cat", CONF) == SETTINGS
        report.check("deb: removal stops the member, and keeps settings and data", state(host) == "inactive" and left and has_data(host))
        host.run("apt-get", "install", "--yes", package)
        host.run("systemctl", "start", "quorate")
        report.check("deb: installed again, the member continues", value(host, "a") == "1")

        check_init_script(report, host)

        host.run("apt-get", "purge", "--yes", "quorate")
        report.check("deb: a purge without an answer removes the settings, but not the data", not exists(host, CONF) and has_data(host))
        host.run("apt-get", "install", "--yes", package)
        host.run("debconf-set-selections", given="quorate quorate/remove-data boolean true\n")
        host.run("apt-get", "purge", "--yes", "quorate")
        report.check("deb: a purge removes the data if the operator agrees", not has_data(host))
        listed = host.run("find", "/etc", "/usr", "/var", "/root", "-name", "*quorate*", "-not", "-name", "*.deb", "-not", "-path", "/var/log/*")
        report.check("deb: nothing else is left", not listed, listed)


def check_lonely_upgrade(report: Report, options: argparse.Namespace, work: Path) -> None:
    """A member that still waits for the others is upgraded. The package gives up waiting after a minute."""
    old, new = build("deb.sh", options, work, OLD), build("deb.sh", options, work, NEW)
    with Machine(work, "lonely") as host:
        host.run("apt-get", "install", "--yes", *host.copy(old[0]))
        host.write(CONF, "ETCD_NAME=a\nETCD_INITIAL_CLUSTER=a=http://localhost:2380,b=http://127.0.0.2:2380\n")
        host.run("systemctl", "start", "--no-block", "quorate")
        until("the member waits", lambda: main_process(host) != "0", host)
        before = main_process(host)
        done = host.try_run("apt-get", "install", "--yes", *host.copy(new[0]))
        report.check("deb: an upgrade does not wait for ever for the majority", done.returncode == 0 and "does not serve yet" in done.stdout, done.stdout)
        report.check("deb: it has restarted the member", state(host) == "activating" and main_process(host) not in (before, "0"), journal(host))


def exists(host: Machine, path: str) -> bool:
    return host.try_run("test", "-e", path).returncode == 0


def has_data(host: Machine) -> bool:
    return exists(host, "/var/lib/quorate/member.etcd/member/wal")


def check_init_script(report: Report, host: Machine) -> None:
    host.run("systemctl", "stop", "quorate")
    # Otherwise Debian's functions would pass the commands on to systemctl.
    script = ["env", "SYSTEMCTL_SKIP_REDIRECT=yes", "/etc/init.d/quorate"]
    stopped = 3
    report.check("init script: it knows that the member is stopped", host.try_run(*script, "status").returncode == stopped)
    host.run(*script, "start")
    same = value(host, "a") == "1" and ", first, " in host.etcdctl("member", "list")
    report.check("init script: it waits until the member serves, with the same settings and data", same)
    owner = host.run("sh", "-c", "stat --format %U /proc/$(cat /var/run/quorate.pid)").strip()
    report.check("init script: the member runs as its own user", owner == "quorate" and host.try_run(*script, "status").returncode == 0, owner)
    host.run(*script, "restart")
    report.check("init script: it restarts the member", value(host, "a") == "1")
    for kind, text in (("CRLF", SETTINGS.replace("\n", "\r\n") + "ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2381\r\n"),
                       ("no last newline", SETTINGS + "user=root\nETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2381")):
        host.write(CONF, text)
        host.run(*script, "restart")
        owner = host.run("sh", "-c", "stat --format %U /proc/$(cat /var/run/quorate.pid)").strip()
        report.check(f"init script: all settings count in a file with {kind}", "true" in host.get("http://127.0.0.1:2381/health") and owner == "quorate", owner)
    host.run(*script, "stop")
    refused = host.try_etcdctl("get", "a", "--command-timeout", "1s").returncode != 0
    report.check("init script: it stops the member", refused and host.try_run(*script, "status").returncode == stopped)
    host.write(CONF, SETTINGS + "ETCD_HEARTBEAT_INTERVAL=900\n")
    done = host.try_run(*script, "start")
    report.check("init script: if the start fails, it prints the reason", done.returncode == 1 and "--election-timeout[1000ms]" in done.stdout, done.stdout)
    host.write(CONF, SETTINGS)


def check_names_of_etcd(report: Report, options: argparse.Namespace, work: Path) -> None:
    """Quorate beside Debian's etcd, and then in its place."""
    server, names = build("deb.sh", options, work, NEW)
    with Machine(work, "names") as host:
        server_path, names_path = host.copy(server, names)
        host.run("apt-get", "install", "--yes", "etcd-server", "etcd-client")
        host.run("apt-get", "install", "--yes", server_path)
        until("Debian's etcd serves", lambda: state(host, "etcd") == "active", host, "etcd")
        host.write(CONF, "".join(f"ETCD_{name}_URLS=http://127.0.0.1:{port}\n" for name, port in (
            ("LISTEN_CLIENT", 4001), ("ADVERTISE_CLIENT", 4001), ("LISTEN_PEER", 7001), ("INITIAL_ADVERTISE_PEER", 7001))
        ) + "ETCD_NAME=own\nETCD_INITIAL_CLUSTER=own=http://127.0.0.1:7001\n")
        host.run("systemctl", "start", "quorate")
        host.etcdctl("--endpoints", "127.0.0.1:4001", "put", "who", "quorate")
        host.etcdctl("put", "who", "etcd")
        report.check("names: quorate and Debian's etcd run side by side", state(host, "etcd") == state(host) == "active")

        done = host.try_run("apt-get", "install", "--yes", names_path)
        status = host.try_run("dpkg-query", "--show", "--showformat", "${db:Status-Status}", "etcd-server").stdout
        replaced = done.returncode == 0 and status != "installed" and exists(host, "/var/lib/etcd/default/member")
        report.check("names: quorate-etcd replaces Debian's packages, and keeps the data of etcd", replaced, done.stderr + status)
        host.write("/etc/etcd/etcd.conf", "ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379\nETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379\n")
        host.try_run("systemctl", "start", "etcd")
        report.check("names: the service etcd is the same member, with the settings of /etc/etcd/etcd.conf",
                     state(host, "etcd") == "active" and state(host) == "inactive" and value(host, "who") == "quorate", journal(host, "etcd"))
        version = host.run("etcd", "--version")
        report.check("names: etcd is quorate", "Quorate Version" in version, version)


def check_rpm(report: Report, options: argparse.Namespace, work: Path) -> None:
    install.debian_tool("rpmbuild", "rpm")
    old, new = build("rpm.sh", options, work, OLD), build("rpm.sh", options, work, NEW)
    # Debian's rpm knows none of the packages that are installed here.
    rpm = ["rpm", "--force-debian", "--nodeps"]
    with Machine(work, "rpm") as host:
        host.run(*rpm, "--install", *host.copy(*old))
        host.write(CONF, SETTINGS)
        host.run("systemctl", "enable", "--now", "quorate")
        host.etcdctl("put", "a", "1")
        before = main_process(host)
        host.run(*rpm, "--upgrade", *host.copy(*new))
        until("the member is back", lambda: state(host) == "active", host)
        report.check("rpm: an upgrade restarts the member, and keeps settings and data",
                     main_process(host) != before and host.run("cat", CONF) == SETTINGS and value(host, "a") == "1", journal(host))
        host.run(*rpm, "--erase", "quorate-etcd", "quorate")
        report.check("rpm: removal stops the member, and keeps the data and the changed settings",
                     state(host) == "inactive" and has_data(host) and host.run("cat", f"{CONF}.rpmsave") == SETTINGS)


# The file of a guide, for the machine with the address 10.0.0.{number}. `initial` and `kind` are the lines that change when
# a member joins later.
GUIDE_CONF = """\
#[Member]
#ETCD_CORS=""
ETCD_DATA_DIR="/var/lib/etcd/default.etcd"
#ETCD_WAL_DIR=""
ETCD_LISTEN_PEER_URLS="http://10.0.0.{number}:2380"
# Clients on this machine use 127.0.0.1
ETCD_LISTEN_CLIENT_URLS="http://10.0.0.{number}:2379,http://127.0.0.1:2379"
#ETCD_MAX_SNAPSHOTS="5"
ETCD_NAME="etcd{number}"
#ETCD_SNAPSHOT_COUNT="100000"
#
#[Clustering]
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://10.0.0.{number}:2380"
ETCD_ADVERTISE_CLIENT_URLS="http://10.0.0.{number}:2379"
ETCD_INITIAL_CLUSTER="{initial}"
ETCD_INITIAL_CLUSTER_TOKEN="etcd-cluster"
ETCD_INITIAL_CLUSTER_STATE="{kind}"
"""

# The unit of a guide that sets everything in the file.
GUIDE_UNIT = """\
[Unit]
Description=Etcd Server
After=network.target
After=network-online.target
Wants=network-online.target

[Service]
Type=notify
WorkingDirectory=/var/lib/etcd/
EnvironmentFile=-/etc/etcd/etcd.conf
User=etcd
# set GOMAXPROCS to number of processors
ExecStart=/bin/bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd"
Restart=on-failure
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""

# The unit of a guide that sets everything by flags, with one dash or two.
GUIDE_UNIT_WITH_FLAGS = """\
[Unit]
Description=etcd

[Service]
Type=notify
User=etcd
WorkingDirectory=/var/lib/etcd
ExecStart=/usr/bin/etcd \\
  -name etcd{number} \\
  -data-dir /var/lib/etcd/default.etcd \\
  -listen-peer-urls http://10.0.0.{number}:2380 \\
  -listen-client-urls=http://10.0.0.{number}:2379,http://127.0.0.1:2379 \\
  --advertise-client-urls http://10.0.0.{number}:2379 \\
  --initial-advertise-peer-urls=http://10.0.0.{number}:2380 \\
  -initial-cluster "{initial}" \\
  -initial-cluster-token etcd-cluster \\
  -initial-cluster-state {kind}
Restart=on-failure

[Install]
WantedBy=multi-user.target
"""

UNIT = "/etc/systemd/system/etcd.service"


def initial_cluster(*numbers: int) -> str:
    return ",".join(f"etcd{number}=http://10.0.0.{number}:2380" for number in numbers)


def prepare(host: Machine, number: int, packages: list[Path], initial: str, kind: str, with_flags: bool = False) -> None:
    """Does what the guides do on each machine before the first start."""
    host.run("apt-get", "install", "--yes", *host.copy(*packages))
    host.run("useradd", "--system", "etcd")
    host.run("install", "--directory", "--owner", "etcd", "--mode", "0700", "/var/lib/etcd")
    if with_flags:
        host.write(UNIT, GUIDE_UNIT_WITH_FLAGS.format(number=number, initial=initial, kind=kind))
    else:
        host.write("/etc/etcd/etcd.conf", GUIDE_CONF.format(number=number, initial=initial, kind=kind))
        host.write(UNIT, GUIDE_UNIT)
    host.run("systemctl", "daemon-reload")
    host.run("systemctl", "enable", "etcd")


def start_together(hosts: list[Machine]) -> None:
    """The first members wait for each other, so they must be started without waiting for the first one."""
    for host in hosts:
        host.run("systemctl", "start", "--no-block", "etcd")
    for host in hosts:
        until("the member serves", lambda host=host: state(host, "etcd") == "active", host, "etcd")


def ids(host: Machine) -> dict[str, str]:
    """The id of each member, by its name."""
    rows = [line.split(", ") for line in host.etcdctl("member", "list").splitlines()]
    return {name: member for member, _, name, *_ in rows}


def change(host: Machine, *words: str) -> str:
    """Runs `etcdctl member`. The cluster refuses it until all members have been connected for five seconds."""
    done = subprocess.CompletedProcess([], 1, "", "")

    def changed() -> bool:
        nonlocal done
        done = host.try_etcdctl("member", *words)
        return done.returncode == 0 or "unhealthy cluster" not in done.stderr

    until(f"etcdctl member {' '.join(words)}", changed, host, "etcd")
    if done.returncode != 0:
        raise Problem(f"etcdctl member {' '.join(words)}: {done.stderr}")
    return done.stdout


def check_both_ways(report: Report, options: argparse.Namespace, work: Path) -> None:
    """One guide sets each option twice: in the settings file, and by a flag with the value of this variable. etcd refuses
    this since version 3.4. Quorate refuses it only if the values differ."""
    packages = build("deb.sh", options, work, NEW)
    with Network() as network, Machine(work, "both") as host:
        network.connect(host, "10.0.0.1/24")
        prepare(host, 1, packages, initial_cluster(1), "new")
        host.write(UNIT, GUIDE_UNIT.replace("/usr/bin/etcd", r"/usr/bin/etcd --name=\"${ETCD_NAME}\" --data-dir=\"${ETCD_DATA_DIR}\""))
        host.run("systemctl", "daemon-reload")
        host.run("systemctl", "start", "etcd")
        report.check("guides: a service passes its variables on as flags", list(ids(host)) == ["etcd1"], journal(host, "etcd"))
        host.write(UNIT, GUIDE_UNIT.replace("/usr/bin/etcd", "/usr/bin/etcd --name=other"))
        host.run("systemctl", "daemon-reload")
        host.try_run("systemctl", "restart", "etcd")
        log = journal(host, "etcd")
        report.check("guides: a flag and its variable with different values are refused", "conflicting environment variable is shadowed" in log, log)


def check_guides(report: Report, options: argparse.Namespace, work: Path) -> None:
    packages = build("deb.sh", options, work, NEW)
    with Network() as network, Machine(work, "h1") as one, Machine(work, "h2") as two, Machine(work, "h3") as three, Machine(work, "h4") as four:
        hosts = [one, two, three, four]
        for number, host in enumerate(hosts, 1):
            network.connect(host, f"10.0.0.{number}/24")
        for number, host in enumerate(hosts[:3], 1):
            prepare(host, number, packages, initial_cluster(1, 2, 3), "new", with_flags=number == 2)
        start_together(hosts[:3])
        one.etcdctl("put", "a", "1")
        formed = value(three, "a") == "1" and sorted(ids(two)) == ["etcd1", "etcd2", "etcd3"]
        report.check("guides: three machines form a cluster, with a settings file or with flags", formed)

        # A member is added with the lines that etcdctl prints.
        said = change(one, "add", "etcd4", "--peer-urls=http://10.0.0.4:2380")
        printed = dict(re.findall(r'^(ETCD_\w+)="(.*)"$', said, re.MULTILINE))
        prepare(four, 4, packages, "", "")
        settings = [line for line in GUIDE_CONF.format(number=4, initial="", kind="").splitlines() if line.split("=")[0] not in printed]
        four.write("/etc/etcd/etcd.conf", "\n".join([*settings, *(line for line in said.splitlines() if line.startswith("ETCD_"))]) + "\n")
        four.run("systemctl", "start", "etcd")
        report.check("guides: a member joins with the lines that etcdctl has printed", value(four, "a") == "1" and len(printed) == 4, said)

        # A member gets another address.
        two.add_address("10.0.0.22/24")
        said = change(one, "update", ids(one)["etcd2"], "--peer-urls=http://10.0.0.22:2380")
        unit = two.run("cat", UNIT)
        two.write(UNIT, unit.replace("-listen-peer-urls http://10.0.0.2:", "-listen-peer-urls http://10.0.0.22:"))
        two.run("systemctl", "daemon-reload")
        two.run("systemctl", "restart", "etcd")
        two.etcdctl("put", "a", "2")
        report.check("guides: a member gets another address", "updated in cluster" in said and "http://10.0.0.22:2380" in one.etcdctl("member", "list"), said)

        # A member is removed. Its process ends, and is not started again.
        said = change(one, "remove", ids(one)["etcd3"])
        until("the removed member ends", lambda: state(three, "etcd") == "inactive", three, "etcd")
        farewell = journal(three, "etcd")
        right = "removed from cluster" in said and "permanently removed from the cluster" in farewell
        report.check("guides: a removed member ends and stays away", right, said + farewell)

        # Two of three members are lost. The last one continues alone, and the cluster grows again.
        for host in (two, four):
            host.run("systemctl", "kill", "--signal", "KILL", "etcd")
            host.run("systemctl", "stop", "etcd")
        one.run("systemctl", "stop", "etcd")
        conf = one.run("cat", "/etc/etcd/etcd.conf")
        one.write("/etc/etcd/etcd.conf", conf + "ETCD_FORCE_NEW_CLUSTER=true\n")
        one.run("systemctl", "start", "etcd")
        report.check("guides: the last member continues alone", list(ids(one)) == ["etcd1"] and value(one, "a") == "2", journal(one, "etcd"))
        one.write("/etc/etcd/etcd.conf", conf)
        one.run("systemctl", "restart", "etcd")
        change(one, "add", "etcd4", "--peer-urls=http://10.0.0.4:2380")
        four.run("rm", "-r", "/var/lib/etcd/default.etcd")
        four.write("/etc/etcd/etcd.conf", GUIDE_CONF.format(number=4, initial=initial_cluster(1, 4), kind="existing"))
        four.run("systemctl", "start", "etcd")
        report.check("guides: the forced cluster grows again", value(four, "a") == "2" and sorted(ids(one)) == ["etcd1", "etcd4"])


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    for part in (check_debian, check_lonely_upgrade, check_names_of_etcd, check_rpm, check_both_ways, check_guides):
        folder = work / part.__name__
        folder.mkdir()
        report.test(part, options, folder)
