"""Selects from a lock the packages and files that fit this machine, as lines of a requirements file."""

import shlex
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlencode

from packaging.pylock import (
    Package,
    PackageArchive,
    PackageDirectory,
    PackageSdist,
    PackageVcs,
    PackageWheel,
    Pylock,
    PylockSelectError,
)

from coterie.formats.package_sources import FROM_PYPI
from coterie_protocols.errors import UserError

_ALGORITHMS: Final = ("sha256", "sha512", "sha384", "sha224", "sha1", "md5")
"""Those that pip checks in a URL."""


def select_locked(lock: Mapping[str, Any]) -> list[str]:
    try:
        return [_format_line(package, source) for package, source in Pylock.from_dict(lock).select()]
    except PylockSelectError as error:
        hint = "lock for this machine's platform and Python too, or choose machines with --on"
        raise UserError(f"the lock file does not fit this machine: {error}", hint) from None


def _format_line(
    package: Package, source: PackageVcs | PackageDirectory | PackageArchive | PackageSdist | PackageWheel
) -> str:
    """A URL binds a package to its index. pip has no other way to do that."""
    if isinstance(source, PackageDirectory):
        path = "/".join(filter(None, (source.path, source.subdirectory)))
        return f"-e {shlex.quote(path)}" if source.editable else path
    fragment: dict[str, str] = {}
    if isinstance(source, PackageVcs):
        url = f"{source.type}+{source.url}@{source.commit_id}"
    elif source.url is None:
        return str(source.path)
    elif source.url.startswith(FROM_PYPI):
        files: list[PackageWheel | PackageSdist] = [*(package.wheels or ()), *filter(None, [package.sdist])]
        hashes = (f"--hash=sha256:{file.hashes['sha256']}" for file in files if "sha256" in file.hashes)
        return " ".join((f"{package.name}=={package.version}", *hashes))
    else:
        url = source.url.partition("#")[0]
        fragment = next(({name: source.hashes[name]} for name in _ALGORITHMS if name in source.hashes), fragment)
    if isinstance(source, PackageVcs | PackageArchive) and source.subdirectory:
        fragment["subdirectory"] = source.subdirectory
    return f"{package.name} @ {url}#{urlencode(fragment, safe='/')}".removesuffix("#")
