#!/usr/bin/env python3
"""Builds a container image without a container engine.

    VERSION=1.2.3 packaging/image.py BINARY OUT       writes OUT/quorate-1.2.3-image.tar, an OCI layout. `podman load`,
                                                      `docker load` and `skopeo copy oci-archive:…` read it
    VERSION=1.2.3 packaging/image.py --etcd BINARY OUT            writes OUT/quorate-1.2.3-etcd-image.tar, with the tag
                                                                  1.2.3-etcd. It has the user, folders and command of etcd's image
    VERSION=1.2.3 packaging/image.py --simulator BINARY OUT       writes OUT/quorate-sim-1.2.3-image.tar, with the simulator
    packaging/image.py --root BINARY FOLDER           writes the files of the image to a folder; the Dockerfile uses it

The image has the program, the libraries that it needs, and certificates, but no shell. The libraries come from the Debian
packages of this machine, and the image lists these packages as Debian does, so that scanners can find known faults.
"""

import gzip
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")
# The user has a number that no other program on the host should have. Kubernetes can check a number, but no name.
USER_ID = 65532
HOME = "var/lib/quorate"
TEXTS = {
    "etc/passwd": f"root:x:0:0:root:/:/sbin/nologin\nquorate:x:{USER_ID}:{USER_ID}:quorate:/{HOME}:/sbin/nologin\n",
    "etc/group": f"root:x:0:\nquorate:x:{USER_ID}:\n",
    "etc/nsswitch.conf": "hosts: files dns\n",
}
PORTS = ["2379/tcp", "2380/tcp"]
# No entry point: etcd's guides name the program, as in `docker run … /usr/local/bin/etcd --name …`. Without flags the member
# listens only on the container's loopback address.
COMMAND = ["quorate"]


def output_of(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def libraries(binary: Path) -> list[Path]:
    """The libraries that the program loads, and the loader itself, at the paths where it looks for them."""
    return [Path(path) for path in re.findall(r"(?:^\s*|=> )(/\S+) \(0x", output_of("ldd", str(binary)), re.MULTILINE)]


def package_of(file: Path) -> str:
    """The Debian package of a file. The list has some files at /lib, and others at /usr/lib; they are the same folder."""
    names = [str(file), f"/usr{file}", str(file.resolve()), str(file.resolve()).removeprefix("/usr")]
    for name in names:
        found = subprocess.run(["dpkg-query", "--search", name], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        if found.returncode == 0:
            return found.stdout.split(":")[0]
    sys.exit(f"{file} belongs to no Debian package; build the image on Debian")


def write_base(root: Path, binary: Path) -> None:
    """Writes everything but the program."""
    needed = libraries(binary)
    for library in needed:
        target = root / library.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(library, target)
        target.chmod(0o755)
    if not CERTIFICATES.exists():
        sys.exit(f"{CERTIFICATES} is missing; install the package ca-certificates")
    for package in sorted({*map(package_of, needed), "ca-certificates"}):
        licence = root / "usr/share/doc" / package / "copyright"
        licence.parent.mkdir(parents=True)
        shutil.copyfile(Path("/") / licence.relative_to(root), licence)
        status = root / "var/lib/dpkg/status.d" / package
        status.parent.mkdir(parents=True, exist_ok=True)
        status.write_text(output_of("dpkg-query", "--status", package))
    texts = {**TEXTS, "etc/os-release": Path("/etc/os-release").read_text(), "etc/ssl/certs/ca-certificates.crt": CERTIFICATES.read_text()}
    for name, text in texts.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    for folder, mode in (("tmp", 0o1777), (HOME, 0o700)):
        (root / folder).mkdir(parents=True)
        (root / folder).chmod(mode)


def write_program(root: Path, binary: Path) -> None:
    with tempfile.TemporaryDirectory() as stage:
        environment = {**os.environ, "PREFIX": "/usr", "DESTDIR": stage, "ETCD_NAMES": "yes"}
        subprocess.run([HERE / "install.sh", binary], env=environment, check=True)
        shutil.copytree(Path(stage) / "usr/bin", root / "usr/bin", symlinks=True, ignore=shutil.ignore_patterns("quorate-take-over"))
    # The folder of the programs in etcd's own image.
    (root / "usr/local/bin").mkdir(parents=True)
    for name in ("etcd", "etcdctl", "etcdutl"):
        (root / "usr/local/bin" / name).symlink_to("/usr/bin/quorate")
    licences = root / "usr/share/doc/quorate/copyright"
    licences.parent.mkdir(parents=True)
    licences.write_text(output_of(str(HERE / "licences.py")))


def write_simulator(root: Path, binary: Path) -> None:
    subprocess.run([HERE / "install-sim.sh", binary, root], check=True)


def write_etcd_folders(root: Path, _binary: Path) -> None:
    for folder in ("var/etcd", "var/lib/etcd"):
        (root / folder).mkdir(parents=True)


class Kind(NamedTuple):
    """What an image has of its own."""

    name: str
    # Follows the version in the tag.
    suffix: str
    # The description of each layer above the base, and what writes it.
    layers: list[tuple[str, Callable[[Path, Path], None]]]
    settings: dict[str, Any]


# The program has a layer of its own. So an upgrade downloads only this layer, and both tags of the server share it.
PROGRAM = ("the program", write_program)
SERVER: dict[str, Any] = {"ExposedPorts": {port: {} for port in PORTS}}
# The images by the option that chooses them.
IMAGES = {
    "": Kind("quorate", "", [PROGRAM], {**SERVER, "Cmd": COMMAND, "Volumes": {f"/{HOME}": {}}}),
    # Platforms give etcd volumes and keys that belong to root, and name no user.
    "--etcd": Kind("quorate", "-etcd", [PROGRAM, ("the folders of etcd", write_etcd_folders)], {
        **SERVER, "User": "0", "WorkingDir": "/var/lib/etcd/", "Cmd": ["/usr/local/bin/etcd"],
    }),
    "--simulator": Kind("quorate-sim", "", [("the program", write_simulator)], {"Cmd": ["quorate-sim", "--help"]}),
}


def owner_of(name: str) -> int:
    return USER_ID if name == HOME else 0


def pack(root: Path, seconds: int) -> bytes:
    """Returns a folder as a tar file. Equal files make equal bytes, because times, owners and order are fixed."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for path in sorted(root.rglob("*")):
            name = str(path.relative_to(root))
            entry = tar.gettarinfo(path, arcname=name)
            entry.uid = entry.gid = owner_of(name)
            entry.uname = entry.gname = ""
            entry.mtime = seconds
            if entry.isfile():
                with open(path, "rb") as content:
                    tar.addfile(entry, content)
            else:
                tar.addfile(entry)
    return data.getvalue()


class Layout:
    """An OCI layout: a tar file whose parts are named by their hashes."""

    def __init__(self, seconds: int) -> None:
        self.seconds = seconds
        self.files: dict[str, bytes] = {}

    def add(self, data: bytes, media_type: str) -> dict[str, Any]:
        """Adds a part, and returns its descriptor."""
        digest = hashlib.sha256(data).hexdigest()
        self.files[f"blobs/sha256/{digest}"] = data
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(data)}

    def add_json(self, value: Any, media_type: str) -> dict[str, Any]:
        return self.add(json.dumps(value, indent=1).encode(), media_type)

    def write(self, file: Path) -> None:
        with tarfile.open(file, "w", format=tarfile.GNU_FORMAT) as tar:
            for name, data in sorted(self.files.items()):
                entry = tarfile.TarInfo(name)
                entry.size, entry.mtime, entry.mode = len(data), self.seconds, 0o644
                tar.addfile(entry, io.BytesIO(data))


def write_image(kind: Kind, binary: Path, out: Path, version: str, seconds: int) -> Path:
    name, tag = kind.name, version + kind.suffix
    layout = Layout(seconds)
    layers, contents, history = [], [], []
    for step, write in (("libraries, certificates and the user", write_base), *kind.layers):
        with tempfile.TemporaryDirectory() as folder:
            write(Path(folder), binary)
            content = pack(Path(folder), seconds)
        contents.append(f"sha256:{hashlib.sha256(content).hexdigest()}")
        layers.append(layout.add(gzip.compress(content, compresslevel=6, mtime=0), "application/vnd.oci.image.layer.v1.tar+gzip"))
        history.append({"created_by": f"packaging/image.py: {step}"})
    architecture = output_of("dpkg", "--print-architecture").strip()
    config = layout.add_json({
        "architecture": architecture,
        "os": "linux",
        "config": {
            "User": f"{USER_ID}:{USER_ID}",
            "Env": ["PATH=/usr/local/bin:/usr/bin"],
            # The default data directory is below the working directory.
            "WorkingDir": f"/{HOME}",
            **kind.settings,
            "Labels": {
                "org.opencontainers.image.title": name,
                "org.opencontainers.image.version": version,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": {"type": "layers", "diff_ids": contents},
        "history": history,
    }, "application/vnd.oci.image.config.v1+json")
    manifest_type = "application/vnd.oci.image.manifest.v1+json"
    manifest = layout.add_json({"schemaVersion": 2, "mediaType": manifest_type, "config": config, "layers": layers}, manifest_type)
    manifest["platform"] = {"architecture": architecture, "os": "linux"}
    # A kubelet looks for a short name in this qualified form.
    manifest["annotations"] = {"org.opencontainers.image.ref.name": f"{name}:{tag}", "io.containerd.image.name": f"docker.io/library/{name}:{tag}"}
    layout.files["oci-layout"] = b'{"imageLayoutVersion": "1.0.0"}'
    layout.files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [manifest]}, indent=1).encode()
    # Docker before version 25 reads this file instead of index.json.
    path_of = {part["digest"]: f"blobs/sha256/{part['digest'].removeprefix('sha256:')}" for part in (config, *layers)}
    older = {"Config": path_of[config["digest"]], "RepoTags": [f"{name}:{tag}"], "Layers": [path_of[each["digest"]] for each in layers]}
    layout.files["manifest.json"] = json.dumps([older]).encode()
    file = out / f"{name}-{tag}-image.tar"
    layout.write(file)
    return file


def main() -> None:
    os.umask(0o022)
    arguments = sys.argv[1:]
    if len(arguments) == 3 and arguments[0] == "--root":
        binary, root = map(Path, arguments[1:])
        write_base(root, binary)
        write_program(root, binary)
        os.chown(root / HOME, USER_ID, USER_ID)
    elif len(arguments) >= 2 and (option := " ".join(arguments[:-2])) in IMAGES and not arguments[-2].startswith("--") and "VERSION" in os.environ:
        binary, out = map(Path, arguments[-2:])
        print(write_image(IMAGES[option], binary, out, os.environ["VERSION"], int(os.environ.get("SOURCE_DATE_EPOCH", "0"))))
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main()
