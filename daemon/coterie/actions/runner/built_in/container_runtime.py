"""Makes Coterie's Python available in a job container, so that built-in actions can run there with any image.

GitHub's runner mounts its Node.js in the same way. The programs start through the machine's dynamic loader and use the
machine's libraries, so the image's C library does not matter. See ld.so(8).
"""

import os
import shlex
import shutil
import sys
import sysconfig
from collections.abc import Iterable, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_GENERATED_DIR: Final = "/__e/coterie"
_MIRROR_DIR: Final = "/__e/host"
"""The directory under which the machine's files keep their paths, by which Python finds its standard library."""
PYTHON: Final = f"{_GENERATED_DIR}/python"
"""Runs a module in the container. It accepts only arguments of the form `-I -m MODULE ...`."""
_ARCHIVERS: Final = ("tar", "gzip", "zstd")
"""The programs that helpers bring along, because many images have none, or BusyBox's."""
_SYSTEM_PATH: Final = "/usr/bin:/bin:/usr/local/bin"
_START: Final = """
import os, runpy, sys
sys.path += {search_path!r}
sys.executable = {python!r}
os.environ["PATH"] = {bin_dir!r} + ":" + os.environ.get("PATH", "")
os.environ.setdefault("SSL_CERT_FILE", {certificates!r})
del sys.argv[:sys.argv.index("-m") + 1]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
"""


def find_archiver(name: str) -> str | None:
    """Return the machine's path of an archiver that helpers can use in a container, or None."""
    program = shutil.which(name, path=_SYSTEM_PATH)
    return program and os.path.realpath(program)


def prepare_runtime(directory: Path) -> list[str]:
    """Create `directory` with the start scripts, and return the volumes that a container needs for PYTHON."""
    loader, library_dirs = locate_libraries()
    if not loader:
        return []
    python = os.path.realpath(sys.executable)
    packages = [_locate_package(name) for name in ("coterie", "coterie_protocols")]
    site_dir = os.path.dirname(_locate_package("pip"))  # pip also needs its metadata, which is next to it
    archivers = {name: program for name in _ARCHIVERS if (program := find_archiver(name))}
    start = _START.format(
        search_path=[_MIRROR_DIR + path for path in dict.fromkeys((*map(os.path.dirname, packages), site_dir))],
        python=PYTHON,
        bin_dir=f"{_GENERATED_DIR}/bin",
        certificates=f"{_GENERATED_DIR}/certificates.pem",
    )
    for path in (directory, directory / "bin"):
        path.mkdir()
        path.chmod(0o755)
    load = (_MIRROR_DIR + loader, "--library-path", ":".join(_MIRROR_DIR + path for path in library_dirs))
    _write_script(directory / "python", (*load, _MIRROR_DIR + python, "-I", "-S", "-B", "-X", "utf8", "-c", start))
    for name, program in archivers.items():
        _write_script(directory / "bin" / name, (*load, _MIRROR_DIR + program))
    _copy_certificates(directory / "certificates.pem")
    standard_library = (sysconfig.get_path("stdlib"), sysconfig.get_config_var("DESTSHARED") or "")
    paths = (loader, python, *library_dirs, *standard_library, *packages, site_dir, *archivers.values())
    mounts = (f"{path}:{_MIRROR_DIR}{path}:ro" for path in _select_outermost(paths))
    return [f"{directory}:{_GENERATED_DIR}:ro", *mounts]


def locate_libraries() -> tuple[str, list[str]]:
    """Return this process's dynamic loader (empty if it has none) and the directories of Python's libraries."""
    lines = Path("/proc/self/maps").read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    files = dict.fromkeys(line[line.index("/") :].removesuffix(" (deleted)") for line in lines if "/" in line)
    loader = next((file for file in files if os.path.basename(file).startswith("ld-")), "")
    prefixes = ("libpython", "libc.so", "libc-", "ld-")  # in this order, because the system may have another libpython
    libraries = (file for prefix in prefixes for file in files if os.path.basename(file).startswith(prefix))
    # conda keeps the libraries of Python's modules in its prefix.
    own = [] if sys.base_prefix == "/usr" else [os.path.realpath(f"{sys.base_prefix}/lib")]
    return loader, list(dict.fromkeys((*map(os.path.dirname, libraries), *own)))


def _locate_package(name: str) -> str:
    spec = find_spec(name)
    origin = spec.origin if spec else None
    assert origin is not None, f"{name} is part of the installation"
    return os.path.realpath(os.path.dirname(origin))


def _select_outermost(paths: Iterable[str]) -> list[str]:
    """Return the existing paths that are not inside another one. A volume cannot have a colon in its path."""
    selected: list[str] = []
    for path in sorted({os.path.realpath(path) for path in paths if os.path.exists(path)}):
        if ":" not in path and not path.startswith(tuple(f"{other}/" for other in selected)):
            selected.append(path)
    return selected


def _write_script(file: Path, command: Sequence[str]) -> None:
    """A library that the image preloads was built for another C library."""
    file.write_text(f'#!/bin/sh\nunset LD_PRELOAD\nexec {shlex.join(command)} "$@"\n', encoding="utf-8")
    file.chmod(0o755)


def _copy_certificates(file: Path) -> None:
    """Provide the machine's certificate authorities, which small images lack. The sandbox may hide the original."""
    import ssl  # lazy: only jobs with a container need it

    source = ssl.get_default_verify_paths().cafile
    file.write_bytes(Path(source).read_bytes() if source else b"")
    file.chmod(0o644)
