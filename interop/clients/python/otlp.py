"""A collector of traces, made of gRPC's server and the OpenTelemetry project's generated code.

    otlp.py collect PORT            prints each request as a line of JSON
    otlp.py hang PORT               accepts requests, and never responds
    otlp.py get PORT KEY PARENT     reads a key at a member, with PARENT as the header traceparent
"""

import importlib
import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

# These packages have no types, and exist only in this program's environment.
grpc = importlib.import_module("grpc")
json_format = importlib.import_module("google.protobuf.json_format")
messages = importlib.import_module("opentelemetry.proto.collector.trace.v1.trace_service_pb2")
service = importlib.import_module("opentelemetry.proto.collector.trace.v1.trace_service_pb2_grpc")


class Collector:
    def __init__(self, hangs: bool) -> None:
        self.hangs = hangs

    def Export(self, request: object, _context: object) -> object:
        if self.hangs:
            threading.Event().wait()
        print(json.dumps(json_format.MessageToDict(request)), flush=True)
        return messages.ExportTraceServiceResponse()


def main(mode: str, port: str, key: str = "", parent: str = "") -> None:
    if mode == "get":
        with grpc.insecure_channel(f"127.0.0.1:{port}", options=[("grpc.enable_http_proxy", 0)]) as channel:
            request = bytes([0x0A, len(key)]) + key.encode()
            channel.unary_unary("/etcdserverpb.KV/Range")(request, timeout=20, metadata=[("traceparent", parent), ("tracestate", "a=b")])
        return
    server = grpc.server(ThreadPoolExecutor(1))
    service.add_TraceServiceServicer_to_server(Collector(mode == "hang"), server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    print("{}", flush=True)
    server.wait_for_termination()


if __name__ == "__main__":
    main(*sys.argv[1:])
