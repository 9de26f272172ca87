"""Keys of the v2 API that come along when the data directory of an etcd is converted. Each check writes them to etcd 3.4,
stops or kills it, converts the directory, and compares the tree over HTTP. utl_old.py does the same with older releases.

The short form has no etcd 2. Its data directory is made from that of an etcd 3.4: without a database, and with a log whose
records have no padding.
"""

import base64
import json
import re
import shutil
import struct
import time
import urllib.error
import urllib.parse
import urllib.request

from harness import install
from harness.report import Problem
from harness.server import Server, free_ports

# Everything that clients see of the keys, with hidden ones. `/v2/keys/_hidden` is not in the list of `/`.
READ_PATHS = ["/v2/keys/?recursive=true&sorted=true", "/v2/keys/_hidden?recursive=true", "/v2/auth/users", "/v2/auth/roles/guest"]

# How an etcd ends before its data is converted: the flags with which it ran, and the method of `Server` that ends it.
ENDS = {
    "stopped": ([], "stop"),
    "killed": ([], "kill"),
    "stopped after several snapshots": (["--snapshot-count=10"], "stop"),
    "killed after several snapshots": (["--snapshot-count=10"], "kill"),
}

# With --force-new-cluster, the member also adds itself and removes the old one.
CHANGES_OF_MEMBERS_MAX = 5


def check(report, tools, work):
    for number, (title, (flags, end)) in enumerate(ENDS.items()):
        data_dir = work / f"v2-{number}"
        with tools.server("etcd 3.4", data_dir, ["--enable-v2", *flags]).start() as server:
            expected = write_keys(tools, server)
            v3_keys = tools.state(server)
            getattr(server, end)()
        old = work / f"v2-{number}-2"
        shutil.copytree(data_dir, old)
        copy = work / f"v2-{number}-copy"
        backup = tools.run("env", "ETCDCTL_API=2", install.etcdctl(), "backup", "--data-dir", data_dir, "--backup-dir", copy)
        tools.ours("convert", "--data-dir", data_dir)
        with tools.server("quorate", data_dir).start() as server:
            compare(report, f"v2 keys of an etcd 3.4 that was {title}", read_keys(server), expected)
            report.check(f"v3 keys of an etcd 3.4 that was {title}", tools.state(server) == v3_keys, tools.state(server))
            check_changes(report, title, server, expected["index"])
            server.kill()
        tools.ours("check", "--data-dir", data_dir)

        make_etcd_2(old)
        tools.ours("convert", "--data-dir", old)
        with tools.server("quorate", old).start() as server:
            compare(report, f"v2 keys of an etcd 2 that was {title}", read_keys(server), expected)
            server.kill()

        report.check(f"etcdctl backup of an etcd that was {title}", backup.status == 0, backup)
        tools.ours("convert", "--data-dir", copy)
        with tools.server("quorate", copy, ["--force-new-cluster"]).start() as server:
            # Without a snapshot, the copy lacks the changes of members, and the indexes are lower.
            shown = dict if "--snapshot-count=10" in flags else without_indexes
            # Without a snapshot, `shown` leaves the index out.
            compare(report, f"v2 keys in the backup of an etcd that was {title}", shown(read_keys(server)), shown(expected), is_restored="snapshots" in title)
            server.kill()
    check_to_v3(report, tools, work)
    check_cluster(report, tools, work)


def without_indexes(found):
    def visit(value):
        if isinstance(value, list):
            return [visit(one) for one in value]
        if not isinstance(value, dict):
            return value
        # The names of keys in order are indexes, too.
        names = {name: visit(one) for name, one in value.items() if name not in ("createdIndex", "modifiedIndex", "index")}
        return {**names, "key": re.sub(r"/queue/\d+", "/queue/N", names["key"])} if "key" in names else names

    return {**found, "index": 0, "answers": visit(found["answers"])}


def check_to_v3(report, tools, work):
    """Moves keys to the v3 API, and compares them with what `etcdctl migrate` of etcd 3.4 makes of the same data. The cluster has
    a second member that never starts. etcd needs the first one to have stopped without it, so it gets a copy from before."""
    data_dir, migrated = work / "to-v3", work / "to-v3-etcd"
    with tools.server("etcd 3.4", data_dir, ["--enable-v2"]).start() as server:
        write_keys(tools, server)
        server.stop()
        shutil.copytree(data_dir, migrated)
        server.start()
        tools.ctl(server, "member", "add", "m2", "--peer-urls=http://127.0.0.1:1")
        server.kill()
    done = tools.run("env", "ETCDCTL_API=3", install.etcdctl(), "migrate", "--data-dir", migrated)
    report.check("etcdctl migrate works", done.status == 0, done)
    with tools.server("etcd 3.4", migrated).start() as server:
        expected = values(tools, server)
        server.stop()

    done = tools.ours("convert", "--data-dir", data_dir, "--to-v3")
    report.check("convert --to-v3 says how to start", "Start the member with `quorate --force-new-cluster`" in done.out, done)
    started = tools.run(tools.servers["quorate"], "--data-dir", data_dir)
    report.check("the member does not start as one of two", started.status == 1 and "start it once with that flag" in started.err, started)
    with tools.server("quorate", data_dir, ["--force-new-cluster"]).start() as server:
        found = values(tools, server)
        hidden = {key for key in found if "/_" in key}
        report.check("convert --to-v3 also keeps hidden keys", hidden == {"/_hidden/key"}, hidden)
        report.check(
            "convert --to-v3 makes the same keys as etcdctl migrate",
            {key: value for key, value in found.items() if key not in hidden} == expected and len(expected) > 10,
            f"found    {found}\nexpected {expected}",
        )
        leases = tools.ctl(server, "lease", "list").splitlines()[1:]
        times = sorted(tools.ctl(server, "lease", "timetolive", lease, "--keys") for lease in leases)
        report.check("times to live become leases", len(times) == 2 and "/leased-dir/key" in times[0] + times[1], times)
        server.kill()


def check_cluster(report, tools, work):
    """Converts three members of etcd 3.4, of which one has stopped earlier than the others."""
    ports = [free_ports(2) for _ in range(3)]
    cluster = ",".join(f"m{at}=http://127.0.0.1:{peer}" for at, (_, peer) in enumerate(ports))

    def started(kind, *flags):
        servers = [
            Server(tools.servers[kind], work / f"v2-m{at}", own, ["--name", f"m{at}", "--initial-cluster", cluster, *flags]) for at, own in enumerate(ports)
        ]
        for server in servers:
            server.spawn()
        for server in servers:
            server.wait_ready()
        return servers

    etcd = started("etcd 3.4", "--enable-v2", "--snapshot-count=15")
    write_keys(tools, etcd[0])
    etcd[2].kill()
    for at in range(5):
        request(etcd[0], "PUT", f"/v2/keys/late/{at}", value="x")
    expected = read_keys(etcd[0])
    for server in etcd[:2]:
        server.kill()
    for server in etcd:
        tools.ours("convert", "--data-dir", server.data_dir)
    servers = started("quorate")
    _, event = request(servers[1], "PUT", "/v2/keys/new", value="1")
    report.check("a converted cluster accepts new v2 keys", event.get("action") == "set", event)
    request(servers[1], "DELETE", "/v2/keys/new")
    without = without_indexes(expected)
    for server in servers:
        # A quorum read waits until the member has everything.
        request(server, "GET", "/v2/keys/?quorum=true")
        compare(report, f"v2 keys of a converted cluster, on {server.data_dir.name}", without_indexes(read_keys(server)), without)
        server.kill()


def values(tools, server):
    response = json.loads(tools.ctl(server, "get", "--prefix", "", "-w", "json"))
    return {base64.b64decode(kv["key"]).decode(): base64.b64decode(kv.get("value", "")).decode() for kv in response.get("kvs", [])}


def request(server, method, path, **form):
    body = urllib.parse.urlencode(form).encode() if form else None
    sent = urllib.request.Request(server.endpoint + path, data=body, method=method)
    try:
        with urllib.request.urlopen(sent, timeout=20) as response:
            return response.headers, json.loads(response.read() or b"null")
    except urllib.error.HTTPError as error:
        return error.headers, json.loads(error.read() or b"null")


def put_json(server, path, body):
    sent = urllib.request.Request(server.endpoint + path, data=json.dumps(body).encode(), method="PUT", headers={"Content-Type": "application/json"})
    try:
        urllib.request.urlopen(sent, timeout=20).close()
    except urllib.error.HTTPError as error:
        raise Problem(f"PUT {path}: status {error.code}: {error.read().decode()}") from None


def write_keys(tools, server, has_v3=True):
    """Writes keys of every kind. Returns what `read_keys` must find later."""
    keys = "/v2/keys"
    for at in range(30):
        request(server, "PUT", f"{keys}/app/config-{at % 7}", value=f'value {at} <&"\\ \u00e9\u4e16')
    request(server, "PUT", f"{keys}/empty", value="")
    request(server, "PUT", f"{keys}/dir/empty", dir="true")
    request(server, "PUT", f"{keys}/a%22%5C%22:%7B%22Path%22:/b", value='","Children":null}}')
    request(server, "PUT", f"{keys}/{'/'.join(['deep'] * 100)}", value="down here")
    request(server, "PUT", f"{keys}/_hidden/key", value="hidden")
    for value in ("one", "two", "three"):
        request(server, "POST", f"{keys}/queue", value=value)
    request(server, "PUT", f"{keys}/leased", value="x", ttl="3000")
    request(server, "PUT", f"{keys}/leased-dir", dir="true", ttl="2000")
    request(server, "PUT", f"{keys}/leased-dir/key", value="y")
    request(server, "PUT", f"{keys}/gone-soon", value="z", ttl="1")
    put_json(server, "/v2/auth/users/root", {"user": "root", "password": "secret"})
    if has_v3:
        tools.ctl(server, "put", "v3", "key")
    time.sleep(2.5)
    request(server, "PUT", f"{keys}/leased", ttl="3000", refresh="true", prevExist="true")
    request(server, "DELETE", f"{keys}/app/config-3")
    request(server, "PUT", f"{keys}/app/config-4?prevValue=no", value="never")
    request(server, "PUT", f"{keys}/app/config-4?prevExist=true", value="last")
    return read_keys(server)


def read_keys(server):
    responses = [request(server, "GET", path) for path in READ_PATHS]
    found, times = {"index": int(responses[0][0]["X-Etcd-Index"]), "nodes": 0}, {}

    def visit(value):
        if isinstance(value, list):
            return [visit(one) for one in value]
        if not isinstance(value, dict):
            return value
        if "ttl" in value:
            times[value["key"]] = value["ttl"]
        found["nodes"] += "key" in value
        # The date changes by the time for which no server ran.
        return {name: visit(one) for name, one in value.items() if name not in ("ttl", "expiration")}

    found["answers"], found["times"] = [visit(body) for _, body in responses], times
    return found


def compare(report, title, found, expected, is_restored=False):
    names = ["answers", "nodes"]
    differences = [f"{name}\n  found    {found[name]}\n  expected {expected[name]}" for name in names if found[name] != expected[name]]
    report.check(f"{title}: the same responses", not differences and found["nodes"] > 100, "\n".join(differences))
    # A member that starts writes its own URLs and the cluster's version, which take an index each.
    rise = found["index"] - expected["index"]
    is_right = 50_000_000 <= rise < 2**31 if is_restored else 0 <= rise <= CHANGES_OF_MEMBERS_MAX
    report.check(f"{title}: the index {'is raised' if is_restored else 'goes on'}", is_right, f"{found['index']} {expected['index']}")
    left = {key: expected["times"][key] - found["times"].get(key, -1) for key in expected["times"]}
    report.check(f"{title}: keys expire after the time that was left", len(left) == 2 and all(-1 <= lost < 60 for lost in left.values()), left)


def check_changes(report, title, server, index):
    """Watches can begin before the conversion, and changes continue with the next index."""
    _, event = request(server, "GET", f"/v2/keys/app/config-4?wait=true&waitIndex={index - 1}")
    report.check(f"{title}: a watch gets an event of etcd", event["node"]["value"] == "last" and event["prevNode"]["value"].startswith("value"), event)
    _, event = request(server, "PUT", "/v2/keys/new", value="1")
    rise = event["node"]["createdIndex"] - index
    report.check(f"{title}: the next change has the next index", 1 <= rise <= 1 + CHANGES_OF_MEMBERS_MAX, event)
    _, event = request(server, "PUT", "/v2/keys/short", value="1", ttl="1")
    time.sleep(3)
    _, error = request(server, "GET", "/v2/keys/short")
    report.check(f"{title}: new keys expire in time", error.get("errorCode") == 100, f"{event}\n{error}")


def make_etcd_2(data_dir):
    """Leaves only what an etcd 2 writes: snapshots, and a log whose records have no padding."""
    (data_dir / "member/snap/db").unlink()
    for log in (data_dir / "member/wal").glob("*.wal"):
        old, new, at = log.read_bytes(), b"", 0
        while at + 8 <= len(old):
            (field,) = struct.unpack_from("<Q", old, at)
            length, padding = field & (2**56 - 1), field >> 56 & 7
            if field == 0:
                break
            new += struct.pack("<Q", length) + old[at + 8 : at + 8 + length]
            at += 8 + length + padding
        log.write_bytes(new)
