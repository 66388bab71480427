"""Packs the running installation for another machine: a wheel of Coterie, its lock file, and pip."""

import hashlib
import io
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Final
from zipfile import ZIP_DEFLATED, ZipFile

from coterie.app.install.unit_files import PACKAGED_UNITS_DIR, find_units_dir
from coterie.features.fleet.host_program import LOCK_FILE
from coterie_protocols.errors import UserError

_WHEEL: Final = "Wheel-Version: 1.0\nGenerator: coterie\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
_ENTRY_POINTS: Final = "[console_scripts]\ncoterie = coterie.cli.main:main\n"


@dataclass(frozen=True, slots=True)
class Payload:
    version: str
    name: str
    """The version and a hash of the content, because a checkout changes without a new version."""
    archive: bytes


def build_payload() -> Payload:
    """Raise UserError if this installation is incomplete."""
    version = metadata.version("coterie")
    shared, lock = _find_shared_files()
    files = {LOCK_FILE: lock.read_bytes()}
    wheel = _read_wheel_files(version, shared, files[LOCK_FILE])
    digest = hashlib.sha256()
    for name, content in sorted(wheel.items()):
        digest.update(f"{name}\0{len(content)}\0".encode() + content)
    files[f"coterie-{version}-py3-none-any.whl"] = _pack(wheel)
    files |= _iter_files(_locate_package("pip"), "pip")
    return Payload(version, f"{version}-{digest.hexdigest()[:12]}", _pack(files))


def _find_shared_files() -> tuple[Path, Path]:
    """Return the directory with the files of `config/`, and the lock file."""
    checkout = _locate_package("coterie").parents[1]
    if (checkout / LOCK_FILE).exists() and (checkout / "config").is_dir():
        return checkout / "config", checkout / LOCK_FILE
    for prefix in (Path(sys.prefix), Path.home() / ".local"):
        if (prefix / "share/coterie" / LOCK_FILE).exists():
            return prefix / "share/coterie", prefix / "share/coterie" / LOCK_FILE
    raise UserError(f"this installation has no share/coterie/{LOCK_FILE}", "reinstall Coterie")


def _read_wheel_files(version: str, shared: Path, lock: bytes) -> dict[str, bytes]:
    information = f"coterie-{version}.dist-info"
    data = f"coterie-{version}.data/data/share/coterie"
    files = {
        f"{information}/METADATA": (metadata.distribution("coterie").read_text("METADATA") or "").encode(),
        f"{information}/WHEEL": _WHEEL.encode(),
        f"{information}/entry_points.txt": _ENTRY_POINTS.encode(),
        f"{data}/{LOCK_FILE}": lock,
    }
    for package in ("coterie", "coterie_protocols"):
        files |= _iter_files(_locate_package(package), package)
    files |= _iter_files(find_units_dir(), PACKAGED_UNITS_DIR.as_posix())
    files |= _iter_files(shared, data)
    record = f"{information}/RECORD"
    files[record] = "".join(f"{name},,\n" for name in sorted((*files, record))).encode()
    return files


def _locate_package(name: str) -> Path:
    spec = find_spec(name)
    if spec is None or spec.origin is None:
        raise UserError(f"this installation lacks the package {name}", "reinstall Coterie")
    return Path(spec.origin).parent


def _iter_files(directory: Path, prefix: str) -> Iterator[tuple[str, bytes]]:
    for path in directory.rglob("*"):
        name = path.relative_to(directory)
        if path.is_file() and "__pycache__" not in name.parts:
            yield f"{prefix}/{name.as_posix()}", path.read_bytes()


def _pack(files: Mapping[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with ZipFile(buffer, "w", ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return buffer.getvalue()
