"""Signed tokens (`--auth-token=jwt`): quorate accepts those of etcd 3.7 and the other way round, with every signing method (`--full`).
"""

import json
import urllib.error
import urllib.request

from harness import install
from harness.server import Server, free_ports

# The options of `openssl genpkey` for each method. HMAC uses any text as its key.
METHODS = {
    **{f"HS{bits}": None for bits in (256, 384, 512)},
    **{f"{kind}{bits}": ["RSA", "rsa_keygen_bits:2048"] for kind in ("RS", "PS") for bits in (256, 384, 512)},
    **{f"ES{bits}": ["EC", f"ec_paramgen_curve:{curve}"] for bits, curve in ((256, "P-256"), (384, "P-384"), (512, "P-521"))},
    "EdDSA": ["ED25519"],
}
# The methods of the short form: one for each kind of key.
SHORT = ("HS256", "RS256", "PS384", "ES512", "EdDSA")
PASSWORD = {"name": "root", "password": "secret"}


def check(report, options, work):
    etcd = install.etcd37()
    for method in filter(report.wants, METHODS if options.full else SHORT):
        kind = METHODS[method]
        flag = f"jwt,sign-method={method},{make_key(work / method, kind)}"
        servers = [
            Server(program, work / f"{method}-{name}.etcd", free_ports(2), ["--auth-token", flag, *flags])
            for name, program, flags in (("etcd", etcd, []), ("quorate", options.server, options.server_flags))
        ]
        with servers[0].start() as first, servers[1].start() as second:
            tokens = [log_in(server) for server in (first, second)]
            for server, token, name in ((first, tokens[1], "etcd accepts a token of quorate"), (second, tokens[0], "quorate accepts a token of etcd")):
                status, said = call(server, "kv/range", {"key": "YQ=="}, token)
                report.check(f"tokens: {method}: {name}", status == 200, said)
            status, said = call(second, "kv/range", {"key": "YQ=="}, tokens[0][:-6] + "AAAAAA")
            report.check(f"tokens: {method}: quorate refuses a wrong signature", status == 401, f"{status} {said}")


def make_key(path, kind):
    """Makes the key for a method, and returns the options that name its files."""
    if kind is None:
        path.write_text("a secret of both servers")
        return f"priv-key={path}"
    openssl = install.debian_tool("openssl", "openssl")
    settings = [word for setting in kind[1:] for word in ("-pkeyopt", setting)]
    install.run([openssl, "genpkey", "-algorithm", kind[0], *settings, "-out", str(path)], "openssl")
    install.run([openssl, "pkey", "-in", str(path), "-pubout", "-out", f"{path}.pub"], "openssl")
    return f"priv-key={path},pub-key={path}.pub"


def log_in(server):
    """Creates the user root, enables the rights, and returns a token. The servers then have the same auth revision."""
    for method, request in (
        ("auth/user/add", PASSWORD), ("auth/user/grant", {"user": "root", "role": "root"}), ("auth/enable", {}),
    ):
        status, said = call(server, method, request)
        if status != 200:
            raise AssertionError(f"{server.binary}: {method}: {status} {said}\n{server.log_tail()}")
    return json.loads(call(server, "auth/authenticate", PASSWORD)[1])["token"]


def call(server, method, request, token=None):
    """Calls a method through the JSON gateway. Returns the status and the response."""
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(f"{server.endpoint}/v3/{method}", json.dumps(request).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=20) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
