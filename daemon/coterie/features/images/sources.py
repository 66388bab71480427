"""Turns the source of an image into an archive, with the user's Podman or Docker if it is not one yet."""

import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import coterie
from coterie.features.images.archives import ARCHITECTURES
from coterie_protocols.errors import UserError
from coterie_protocols.runner_labels import resolve_provider_label

_RECIPE: Final = "image/Dockerfile"
_ENGINES: Final = ("podman", "docker")
_DOCKERFILES: Final = ("Dockerfile", "Containerfile")
_ARCHIVE_SUFFIXES: Final = (".tar", ".tgz", ".gz", ".xz", ".bz2", ".zst")


def find_default_recipe() -> Path:
    """Return Coterie's own Dockerfile, from the installation or the source tree."""
    directories = (Path(coterie.__path__[0]).parents[1] / "config", Path(sys.prefix, "share/coterie"))
    for directory in (*directories, Path.home() / ".local/share/coterie"):
        if (directory / _RECIPE).is_file():
            return directory / _RECIPE
    raise UserError(f"this installation has no share/coterie/{_RECIPE}", "reinstall Coterie, or pass a SOURCE")


def add_base_argument(label: str, arguments: Sequence[str]) -> list[str]:
    """Return the arguments with which the recipe builds a label's release. Its default is that of `ubuntu-latest`."""
    label = resolve_provider_label(label.lower()).replace("ubuntu-slim", "ubuntu-24.04")
    release = re.match(r"ubuntu-(\d\d\.\d\d)", label)
    if release is None or any(argument.partition("=")[0] == "BASE" for argument in arguments):
        return list(arguments)
    return [f"BASE=docker.io/library/ubuntu:{release[1]}", *arguments]


def obtain_archive(source: str, architecture: str | None, arguments: Sequence[str], directory: Path) -> Path:
    """Return an archive of the image, which may be a new file in `directory`. `arguments` are for a Dockerfile."""
    path, platform = Path(source), [f"--platform=linux/{ARCHITECTURES[architecture]}"] if architecture else []
    if path.is_dir():
        path = next((path / name for name in _DOCKERFILES if (path / name).is_file()), path / _DOCKERFILES[0])
    if not path.is_file() and (Path(source).is_dir() or source.startswith(("/", ".", "-")) or _names_file(path)):
        raise UserError(f"{path} does not exist", "pass an archive, a Dockerfile or the name of an image")
    is_archive = path.is_file() and (path.suffix in _ARCHIVE_SUFFIXES or tarfile.is_tarfile(path))
    if arguments and (is_archive or not path.is_file()):
        raise UserError("--build-arg applies only to a Dockerfile", "omit it")
    if is_archive:
        return path
    if path.is_file():
        options = [*platform, *(f"--build-arg={argument}" for argument in arguments), f"--iidfile={directory}/id"]
        _run_engine("build", *options, f"--file={path.absolute()}", str(path.absolute().parent))
        source = (directory / "id").read_text().strip()
    else:
        _run_engine("pull", *platform, source)
    _run_engine("save", f"--output={directory}/image.tar", source)
    return directory / "image.tar"


def _names_file(path: Path) -> bool:
    return path.suffix in _ARCHIVE_SUFFIXES or path.name in _DOCKERFILES


def _run_engine(*arguments: str) -> None:
    engine = next(filter(shutil.which, _ENGINES), None)
    if engine is None:
        hint = "install one on this machine, or pass an archive from `docker save`; other machines need neither"
        raise UserError("pulling or building an image needs Podman or Docker", hint)
    # Stdout is reserved for the result. Descriptor 2 is used because the engine shows its progress there.
    if code := subprocess.run((engine, *arguments), stdin=subprocess.DEVNULL, stdout=2, check=False).returncode:
        raise UserError(f"`{engine} {arguments[0]}` failed with exit code {code}", "see its output above")
