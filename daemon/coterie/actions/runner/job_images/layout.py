"""Decides what a job in an image gets of the machine: Coterie's Python, the container engine, drivers and certificates.

The machine's programs start through its own dynamic loader, so the image's C library does not matter. See ld.so(8).
"""

import os
import re
import shlex
import shutil
import ssl
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache
from glob import glob
from pathlib import Path
from typing import Final

from coterie.actions.runner.built_in.container_runtime import find_archiver, locate_libraries
from coterie.actions.runner.containers.docker_client import find_system_plugin
from coterie.actions.runner.containers.engine import NoEngine
from coterie.actions.runner.containers.job_engine import find_job_engine
from coterie.actions.runner.job_images.store import UnpackedImage
from coterie.actions.runner.jobs.environment import COMMANDS_DIR
from coterie.actions.runner.jobs.runner_settings import SEARCH_PATH
from coterie.actions.runner.jobs.sandboxes import SandboxSettings
from coterie.sandbox.hosted_paths import HOSTED_SUPPORT
from coterie.sandbox.image_programs import read_image_text
from coterie.sandbox.isolation.isolation import Confinement, Isolation
from coterie.sandbox.isolation.runtime_paths import list_runtime_paths
from coterie.sandbox.isolation.strict import CERTIFICATE_VARIABLES
from coterie.sandbox.processes.image_root import (
    ENGINE_PATHS,
    HELPER_BIN_DIR,
    MACHINE_DIR,
    MACHINE_NODE,
    SUPPORT_DIR,
)
from coterie.sandbox.processes.masking import HOSTED_USER

_BIN_DIR: Final = f"{SUPPORT_DIR}/bin"
_DRIVER_DIR: Final = f"{SUPPORT_DIR}/drivers"
_SYSTEM_PREFIXES: Final = ("/usr", "/usr/local")
_BUNDLE: Final = "/etc/ssl/certs/ca-certificates.crt"
_DRIVER_LIBRARIES: Final = ("libcuda.so*", "libnvidia-*.so*", "libnvcuvid.so*", "libnvoptix.so*")
_MACHINE_VARIABLES: Final = ("PATH", "SHELL", "USER", "LOGNAME", "LANG", "LC_ALL", "LC_CTYPE", "TZ")
_HEADER_BYTES: Final = 4096
_File = tuple[str, bytes, int]
_SUDO: Final = ("/usr/bin/sudo", f'#!/bin/sh\nexec {HOSTED_SUPPORT}/{COMMANDS_DIR}/sudo "$@"\n'.encode(), 0o755)
"""The image's own is a setuid program, which does not work in a sandbox."""

_locate_libraries = cache(locate_libraries)


def find_image_obstacle(isolation: Isolation) -> str:
    """Return why jobs with this isolation cannot run in images, or an empty string if they can."""
    if isolation.level != "bwrap":
        return "images need the isolation level `bwrap` (see `coterie doctor`)"
    if sys.prefix in _SYSTEM_PREFIXES:  # its interpreter would replace the image's
        return "images need Coterie in a virtual environment: install it with pipx, uv or the package"
    return ""


def add_image(confinement: Confinement, image: UnpackedImage, settings: SandboxSettings) -> Confinement:
    """Return a job's sandbox with an image as its root. This call blocks."""
    owners = settings.strict.shown if settings.strict and confinement.is_strict else settings.isolation.shown
    tool_caches = set(map(str, settings.isolation.tool_caches))
    python_kept, python_mirrored, python_files = _describe_python()
    kept = [*tool_caches, *map(os.path.realpath, owners), *python_kept]
    mirrored, files = [*python_mirrored], [*python_files]
    files.append(_SUDO)
    search_path = settings.env.get("PATH", "")
    for program, paths in _list_programs(confinement, search_path):
        mirrored += (program, os.path.realpath(program), *(ENGINE_PATHS if program.endswith("/podman") else ()))
        files += (_build_launcher(path, os.path.realpath(program)) for path in paths)
    if confinement.subordinate and (user := os.geteuid()):  # the job's engine looks up its IDs
        *firsts, count = confinement.subordinate
        for path, first in zip(("/etc/subuid", "/etc/subgid"), firsts, strict=True):
            files.append((path, b"%d:%d:%d\n" % (user, first, count), 0o644))
    copied = [("/etc/resolv.conf",) * 2, ("/etc/hosts",) * 2, ("/etc/hostname",) * 2]
    certificates = [settings.env[name] for name in CERTIFICATE_VARIABLES if settings.env.get(name, "").startswith("/")]
    kept += (path for path in certificates if os.path.isdir(path) and not path.startswith(("/etc/", "/usr/")))
    copied += ((path, path) for path in (*certificates, *glob("/usr/local/share/ca-certificates/*.crt")))
    if bundle := (defaults := ssl.get_default_verify_paths()).cafile or (os.path.isfile(_BUNDLE) and _BUNDLE):
        copied += ((bundle, _BUNDLE), (bundle, defaults.openssl_cafile))
    node = shutil.which("node", path=search_path)
    moved = (*_list_drivers(confinement), *([(os.path.realpath(node), MACHINE_NODE)] if node else ()))
    layout = (image.root, tuple(kept), tuple(mirrored), tuple(dict.fromkeys(copied)), tuple(files), moved)
    return replace(confinement, image=layout, overlay_dirs=tuple(sorted(tool_caches & {*confinement.overlay_dirs})))


def build_image_environment(
    image: UnpackedImage, confinement: Confinement, host_env: Mapping[str, str]
) -> dict[str, str]:
    """Return the base environment of a job: the image's, with the machine's proxies and the owner's variables."""
    inherited = {name: value for name, value in host_env.items() if name not in _MACHINE_VARIABLES}
    user = HOSTED_USER.decode()
    env = {"LANG": "C.UTF-8", **_name_system(image), **image.env, **inherited, "USER": user, "LOGNAME": user}
    if _has_nvidia_gpu(confinement):
        env["LD_LIBRARY_PATH"] = ":".join(filter(None, (env.get("LD_LIBRARY_PATH"), _DRIVER_DIR)))
    return {**env, "PATH": f"{image.env.get('PATH') or SEARCH_PATH}:{_BIN_DIR}"}


def _name_system(image: UnpackedImage) -> dict[str, str]:
    """Return `ImageOS`, such as ubuntu24. Source: actions/runner-images, configure-environment.sh."""
    text = read_image_text(image.root, "/etc/os-release")
    fields = dict(re.findall(r"""^(\w+)=["']?(\w+)""", text, re.MULTILINE))
    return {"ImageOS": fields["ID"] + fields.get("VERSION_ID", "")} if "ID" in fields else {}


@cache
def _describe_python() -> tuple[list[str], list[str], list[_File]]:
    """Return the paths to keep and to mirror, and the files with which `sys.executable` works in an image."""
    python, (loader, library_dirs) = os.path.realpath(sys.executable), _locate_libraries()
    prefixes = {sys.prefix, sys.base_prefix}
    packages = (
        path for path in list_runtime_paths() if path not in prefixes and not path.startswith("/usr/lib/python")
    )
    kept = [*packages, *(f"{sys.prefix}/{name}" for name in ("lib", "lib64"))]
    standard_library = (sysconfig.get_path("stdlib"), sysconfig.get_config_var("DESTSHARED") or python)
    mirrored = [loader, python, *library_dirs, *standard_library, *map(os.path.realpath, standard_library)]
    # Python finds its packages from its first argument, and its standard library from `home`.
    settings = f"home = {MACHINE_DIR}{os.path.dirname(python)}\ninclude-system-site-packages = false\n"
    files = [_build_launcher(sys.executable, python, sys.executable)]
    return kept, mirrored, [*files, (f"{sys.prefix}/pyvenv.cfg", os.fsencode(settings), 0o644)]


def _list_programs(confinement: Confinement, search_path: str) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the machine's programs that the job gets, each with the paths at which the job finds it."""
    for name in ("tar", "gzip"):
        if (archiver := find_archiver(name)) and archiver.endswith(f"/{name}"):  # otherwise it is BusyBox
            yield archiver, (f"{HELPER_BIN_DIR}/{name}",)
    if _has_nvidia_gpu(confinement) and (monitor := shutil.which("nvidia-smi", path=search_path)):
        yield monitor, (f"{_BIN_DIR}/nvidia-smi",)
    try:
        podman = find_job_engine(confinement, search_path)
    except NoEngine:
        return  # the job's log gives the reason when a step needs an engine
    yield podman, (podman, f"{_BIN_DIR}/podman")
    if docker := shutil.which("docker", path=search_path):
        yield docker, (f"{_BIN_DIR}/docker",)
    if compose := shutil.which("docker-compose", path=search_path):
        yield compose, (compose, f"{_BIN_DIR}/docker-compose")
    if plugin := find_system_plugin("docker-compose"):
        yield plugin, (plugin,)


def _has_nvidia_gpu(confinement: Confinement) -> bool:
    return any(device.startswith("/dev/nvidia") for device in confinement.devices)


def _list_drivers(confinement: Confinement) -> tuple[tuple[str, str], ...]:
    """Return NVIDIA's libraries, which must match the kernel's driver. Other vendors' are in the image."""
    directories = _locate_libraries()[1] if _has_nvidia_gpu(confinement) else ()
    files = (file for path in directories for pattern in _DRIVER_LIBRARIES for file in Path(path).glob(pattern))
    return tuple((str(file.resolve()), f"{_DRIVER_DIR}/{file.name}") for file in files)


def _build_launcher(path: str, program: str, name: str = "") -> _File:
    """Return a script that starts one of the machine's programs, with `name` as its first argument."""
    loader, library_dirs = _locate_libraries()
    command = [MACHINE_DIR + program]
    with open(program, "rb") as file:
        header = file.read(_HEADER_BYTES)
    if header.startswith(b"\x7fELF") and (name or b"/ld-" in header):  # static programs name no loader
        # The machine's own links to its drivers may be absolute, and then lead nowhere.
        libraries = ":".join((*(MACHINE_DIR + directory for directory in library_dirs), _DRIVER_DIR))
        command[:0] = MACHINE_DIR + loader, "--library-path", libraries, *(("--argv0", name) if name else ())
    return path, os.fsencode(f'#!/bin/sh\nunset LD_PRELOAD\nexec {shlex.join(command)} "$@"\n'), 0o755
