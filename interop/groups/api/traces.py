"""OpenTelemetry traces, at a collector that is not ours (clients/python/otlp.py).

etcd 3.7 and quorate get the same calls on the same ports, and must send the same spans. On quorate alone: the sampling
rate, and a collector that is away or hangs.
"""

import argparse
import base64
import difflib
import http.client
import json
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from groups.simulator.soak_job import process, until
from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

PROGRAM = install.CLIENTS / "python" / "otlp.py"
TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
# The spans that wait in the queue, and those of one batch.
KEPT_SPANS_MAX = 2048 + 512
Json = dict[str, Any]

# Command lines of quoratectl, each with its standard input.
COMMANDS = [
    ("put a secret", ""), ("get a", ""), ("get a --prefix --limit 3 --keys-only --rev 2", ""), ("get a --rev 99", ""),
    ("get a --prefix --stream", ""), ("txn", 'mod("a") > "0"\n\nput b secret\nget a\n\ndel c\n\n'), ("txn", "\nget a\n\n\n"),
    ("put a secret --lease 99", ""), ("del a --prefix", ""), ("compaction 3 --physical", ""), ("lease keep-alive --once 7", ""),
    ("lease timetolive 7", ""), ("lease revoke 7", ""), ("member list", ""), ("endpoint status", ""), ("alarm list", ""),
    ("role add reader", ""), ("role get nobody", ""), ("defrag", ""),
]


class Collector:
    """The spans that a collector has received."""

    def __init__(self, log: Path) -> None:
        self.log = log

    def spans(self) -> list[Json]:
        requests = [json.loads(line) for line in self.log.read_text().splitlines(keepends=True) if line.startswith("{") and line.endswith("\n")]
        return [
            span | {"scope": scope["scope"]["name"], "resource": attributes(resource["resource"])}
            for request in requests for resource in request.get("resourceSpans", [])
            for scope in resource.get("scopeSpans", []) for span in scope["spans"]
        ]


@contextmanager
def collector(mode: str, port: int, log: Path) -> Iterator[Collector]:
    with process([install.python_with("otlp"), PROGRAM, mode, str(port)], log) as started:
        until("the collector listens", lambda: started.poll() is not None or "{}" in log.read_text())
        if started.poll() is not None:
            raise Problem(f"the collector has ended:\n{log.read_text()}")
        yield Collector(log)


def attributes(owner: Json) -> Json:
    return {pair["key"]: pair["value"] for pair in owner.get("attributes", [])}


def tree(span: Json, spans: list[Json]) -> Json:
    """A span with those within it, without ids and times."""
    within = [tree(other, spans) for other in spans if (other["traceId"], other.get("parentSpanId")) == (span["traceId"], span["spanId"])]
    kept = {name: span.get(name) for name in ("name", "kind", "scope", "resource", "status", "flags", "traceState")}
    return kept | {"attributes": attributes(span), "events": [event["name"] for event in span.get("events", [])], "within": within}


def calls(spans: list[Json]) -> list[Json]:
    return sorted((span for span in spans if span["kind"] == "SPAN_KIND_SERVER"), key=lambda span: int(span["startTimeUnixNano"]))


def flags(port: int, rate: int, prefix: str = "--") -> list[str]:
    values = {"address": f"127.0.0.1:{port}", "service-name": "store", "instance-id": "one", "sampling-rate": rate}
    return [f"{prefix}enable-distributed-tracing", *(f"{prefix}distributed-tracing-{name}={value}" for name, value in values.items())]


def post(server: Server, path: str, body: Json, times: int = 1) -> float:
    """Calls the JSON gateway, and reads the first line of the response. Returns the longest duration."""
    longest = 0.0
    with closing(http.client.HTTPConnection("127.0.0.1", server.client_port, timeout=20)) as connection:
        for _ in range(times):
            started = time.monotonic()
            connection.request("POST", path, json.dumps(body))
            response = connection.getresponse()
            _ = response.readline() if path == "/v3/watch" else response.read()
            longest = max(longest, time.monotonic() - started)
    return longest


def get_in_trace(server: Server, key: str, parent: str) -> None:
    install.run([install.python_with("otlp"), PROGRAM, "get", str(server.client_port), key, parent], "a get with traceparent")


def spans_of_script(binary: Path, ctl: Path, work: Path, ports: list[int]) -> list[Json]:
    work.mkdir()
    with collector("collect", ports[2], work / "spans") as collected, Server(binary, work / "data", ports[:2], flags(ports[2], 1_000_000)) as server:
        server.start()
        post(server, "/v3/lease/grant", {"ID": 7, "TTL": 600})
        for line, given in COMMANDS:
            subprocess.run([ctl, "--endpoints", server.endpoint, *line.split()], input=given.encode(), capture_output=True, timeout=60)
        post(server, "/v3/kv/put", {})
        post(server, "/v3/lock/unlock", {"key": "bG9jaw=="})
        get_in_trace(server, "followed", f"00-{TRACE}-{PARENT}-01")
        get_in_trace(server, "not sampled", f"00-{TRACE}-{PARENT}-00")
        get_in_trace(server, "new trace", "00-nonsense")
        post(server, "/v3/watch", {"create_request": {"key": "dw==", "range_end": "AA==", "prev_kv": True, "start_revision": 4}})
        until("the span of the watch has come", lambda: any(span["name"].endswith("/Watch") for span in collected.spans()))
        post(server, "/v3/kv/range", {"key": "bGFzdA=="})
        server.stop()
        return collected.spans()


def check_spans(report: Report, options: argparse.Namespace, work: Path) -> None:
    ports = free_ports(3)
    etcd = spans_of_script(install.etcd37(), options.ctl, work / "etcd", ports)
    ours = spans_of_script(options.server, options.ctl, work / "quorate", ports)
    wanted, got = (json.dumps([tree(call, spans) for call in calls(spans)], indent=1, sort_keys=True).splitlines() for spans in (etcd, ours))
    difference = "\n".join(difflib.unified_diff(wanted, got, "etcd", "quorate", lineterm="", n=6))
    name = f"traces: {len(ours)} spans of {len(calls(ours))} calls are those of etcd 3.7, the last one after SIGTERM"
    report.check(name, not difference and len(calls(ours)) > len(COMMANDS), difference)
    report.check("traces: no span has a value", "secret" not in json.dumps(ours))
    times = {span["spanId"]: (int(span["startTimeUnixNano"]), int(span["endTimeUnixNano"])) for span in ours}
    inner = [(times[span["parentSpanId"]], times[span["spanId"]]) for span in ours if span["kind"] == "SPAN_KIND_INTERNAL"]
    is_nested = all(time.time_ns() - 600e9 < start <= own[0] <= own[1] <= end <= time.time_ns() for (start, end), own in inner)
    report.check("traces: each span lies within its call, and has the time of day", is_nested and len(times) == len(ours), inner)


def check_sampling(report: Report, options: argparse.Namespace, work: Path) -> None:
    *ports, port = free_ports(3)
    with collector("collect", port, work / "parents") as collected, Server(options.server, work / "never", ports, flags(port, 0, "--experimental-")) as server:
        server.start()
        post(server, "/v3/kv/range", {"key": "YQ=="}, times=50)
        get_in_trace(server, "a", f"00-{TRACE}-{PARENT}-01")
        server.stop()
        found = [(base64.b64decode(span["traceId"]).hex(), base64.b64decode(span.get("parentSpanId", "")).hex()) for span in calls(collected.spans())]
        report.check("traces: at the rate 0, with the old flags, only the call with a sampled parent is traced", found == [(TRACE, PARENT)], found)
    with collector("collect", port, work / "share") as collected, Server(options.server, work / "quarter", ports, flags(port, 250_000)) as server:
        server.start()
        post(server, "/v3/kv/range", {"key": "YQ=="}, times=1000)
        server.stop()
        # Six standard deviations.
        count = len(calls(collected.spans()))
        report.check(f"traces: at the rate 250000, {count} of 1000 calls are traced", 168 <= count <= 332, count)
    for rate, rule in [(-1, "positive"), (1_000_001, "less than 1000000")]:
        command = Server(options.server, work / "refused", ports, flags(port, rate)).command()
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        report.check(f"traces: the rate {rate} is refused", done.returncode == 1 and f"tracing sampling rate must be {rule}" in done.stderr, done)
    with socket.create_server(("127.0.0.1", port)) as listener, Server(options.server, work / "off", ports, flags(port, 1_000_000)[1:]) as server:
        server.start()
        get_in_trace(server, "a", f"00-{TRACE}-{PARENT}-01")
        server.stop()
        listener.setblocking(False)
        try:
            listener.accept()[0].close()
            report.fail("traces: nothing is dialled without --enable-distributed-tracing", "the member has connected")
        except BlockingIOError:
            report.ok("traces: nothing is dialled without --enable-distributed-tracing")


def check_outage(report: Report, options: argparse.Namespace, work: Path) -> None:
    *ports, port = free_ports(3)
    read = {"key": "YQ==", "serializable": True}
    with Server(options.server, work / "outage", ports, flags(port, 1_000_000)) as server:
        server.start()
        longest = post(server, "/v3/kv/range", read, times=2000)
        warnings = [line for line in server.log_text().splitlines() if "failed to export traces" in line]
        is_told = len(warnings) == 1 and "connection refused" in warnings[0].lower()
        report.check(f"traces: without a collector no call takes over {longest * 1000:.0f} ms, and the log says why once", longest < 2 and is_told, warnings)
        with collector("collect", port, work / "late") as collected:
            until("the kept spans have come", lambda: len(collected.spans()) >= KEPT_SPANS_MAX)
            time.sleep(1)
            count = len(collected.spans())
            report.check(f"traces: a late collector gets {count} of 4000 spans, which is all that the member keeps", count == KEPT_SPANS_MAX, count)
        with collector("hang", port, work / "hanging"):
            # An export waits for 10 s.
            longest = post(server, "/v3/kv/range", read, times=2000)
            started = time.monotonic()
            server.stop()
            stop_secs = time.monotonic() - started
            name = f"traces: with a collector that hangs no call takes over {longest * 1000:.0f} ms, and the member stops in {stop_secs:.1f} s"
            report.check(name, longest < 2 and stop_secs < 5, server.log_tail())


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    report.test(check_spans, options, work)
    report.test(check_sampling, options, work)
    report.test(check_outage, options, work)
