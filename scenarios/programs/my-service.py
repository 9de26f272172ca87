"""A service that registers itself in etcd under a lease, with a common mistake: it does not read the response to a renewal.

    quorate-sim scenario scenarios/programs/lease-ends.scenario --real /usr/bin/etcd -- python3 scenarios/programs/my-service.py

With the argument `--fixed` it registers again when its lease has ended.
"""

import base64
import contextlib
import json
import os
import sys
import time
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import urlsplit

ENDPOINT = urlsplit(os.environ["ETCD_ENDPOINTS"].split(",")[0]).netloc


def call(path: str, **request: object) -> dict[str, Any]:
    with contextlib.closing(HTTPConnection(ENDPOINT, timeout=2)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(request))
        response = json.load(connection.getresponse())
    if "error" in response or "code" in response:
        raise HTTPException(response)
    return response


def register() -> str:
    lease = call("lease/grant", TTL=5)["ID"]
    call("kv/put", key=base64.b64encode(b"/services/shop").decode(), lease=lease)
    return lease


def main() -> None:
    lease = None
    while True:
        try:
            lease = lease or register()
            has_ended = "TTL" not in call("lease/keepalive", ID=lease)["result"]
            if has_ended and "--fixed" in sys.argv:
                lease = None
        except (OSError, HTTPException) as error:
            print(error, flush=True)
        time.sleep(1)


main()
