"""A stand-in for the `postgres` image, built from this machine's programs and uploaded without a container engine."""

import gzip
import hashlib
import json
import re
import subprocess
import tarfile
from io import BytesIO
from pathlib import Path

import httpx

from coterie.system.machine import get_architecture
from support.tools import report_missing_tool, require_tool

_ENTRYPOINT = """
initdb --auth trust --no-sync --locale C >/dev/null && echo 'host all all all trust' >>$PGDATA/pg_hba.conf &&
exec postgres -h '*' -k /tmp -F -c dynamic_shared_memory_type=mmap
"""
_USER_ID = 999
_MEDIA_TYPE = "application/vnd.oci.image."


def push_postgres_image(registry: str) -> str:
    """Upload the image to a registry that needs no login, and return its reference."""
    root = max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)
    if root is None:
        report_missing_tool("Debian's PostgreSQL is not installed")
    layer = _build_layer(root.parents[1])
    config = {
        "os": "linux",
        "architecture": {"x64": "amd64"}.get(get_architecture(), get_architecture()),
        "rootfs": {"type": "layers", "diff_ids": [_compute_digest(layer)]},
        "history": [{"created_by": "the test"}],
        "config": {
            "User": "postgres",
            "Env": [f"PATH=/usr/local/bin:{root.parent}:/bin", "PGDATA=/tmp/data", "TZ=UTC"],
            "Entrypoint": ["sh", "-c", _ENTRYPOINT],
        },
    }
    with httpx.Client(base_url=f"http://{registry}/v2/postgres", timeout=120, trust_env=False) as http:

        def upload(kind: str, data: bytes) -> dict[str, object]:
            location, digest = http.post("/blobs/uploads/").headers["location"], _compute_digest(data)
            http.put(f"{location}&digest={digest}", content=data).raise_for_status()
            return {"mediaType": _MEDIA_TYPE + kind, "digest": digest, "size": len(data)}

        manifest = {
            "schemaVersion": 2,
            "config": upload("config.v1+json", json.dumps(config).encode()),
            "layers": [upload("layer.v1.tar+gzip", gzip.compress(layer, compresslevel=1))],
        }
        headers = {"content-type": f"{_MEDIA_TYPE}manifest.v1+json"}
        http.put("/manifests/17", content=json.dumps(manifest), headers=headers).raise_for_status()
    return f"{registry}/postgres:17"


def _build_layer(root: Path) -> bytes:
    busybox, archive = require_tool("busybox"), BytesIO()
    programs = [root / "bin" / name for name in ("postgres", "initdb", "psql", "pg_isready")]
    programs += [root / "lib" / name for name in ("plpgsql.so", "dict_snowball.so")]
    libraries = set(re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", *programs], text=True)))
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:

        def add(name: str, content: str = "", **attributes: object) -> None:
            entry = tarfile.TarInfo(name)
            for attribute, value in {"size": len(content), **attributes}.items():
                setattr(entry, attribute, value)
            tar.addfile(entry, BytesIO(content.encode()))

        for path in (*programs, *sorted(libraries), f"/usr/share/postgresql/{root.name}", "/usr/share/zoneinfo/UTC"):
            tar.add(path)
        tar.add(busybox, "bin/busybox")
        for name in set(subprocess.check_output([busybox, "--list"], text=True).split()) - {"busybox"}:
            add(f"bin/{name}", type=tarfile.SYMTYPE, linkname="busybox")
        add("tmp", type=tarfile.DIRTYPE, mode=0o1777)
        add("etc/passwd", f"root:x:0:0::/:/bin/sh\npostgres:x:{_USER_ID}:{_USER_ID}::/tmp:/bin/sh\n")
    return archive.getvalue()


def _compute_digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
