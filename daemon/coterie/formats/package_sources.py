"""Says where the submitter's packages come from, beyond what the lines of a requirements file can express."""

import base64
import csv
import hashlib
import json
import re
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from importlib.metadata import Distribution

FROM_PYPI: Final = "pypi:/"
"""Replaces the directory in the URL of a locked file on PyPI, which each machine gets from its own mirror."""
_PREFIX: Final = "#coterie-sources-1 "
_LOGIN: Final = re.compile(r"(?<=http://)[^/\s]+@|(?<=https://)[^/\s]+@", re.IGNORECASE)
_PYPI_HOSTS: Final = ("pypi.org", "pypi.python.org", "files.pythonhosted.org")


@dataclass(frozen=True, slots=True)
class PackageSources:
    """Travels as the last line of the requirements. It contains no login, and its paths are relative to pip's."""

    lock: Mapping[str, Any] | None = None
    """A pylock.toml. See PEP 751."""
    settings: Mapping[str, Sequence[str]] = field(default_factory=dict[str, Sequence[str]])
    """The settings of pip that replace the machine's."""
    passed: Sequence[str] = field(default_factory=list[str])
    """The further settings that the submitter passes to the job as variables."""
    guarded: Sequence[str] = field(default_factory=list[str])
    """The indexes at which the submitter logs in. Without a login, some answer with the packages of PyPI."""
    fingerprints: Mapping[str, Mapping[str, str]] = field(default_factory=dict[str, Mapping[str, str]])
    """For each package of a virtual environment, the digest of its code, under the name of its build."""

    def append_to(self, lines: Sequence[str]) -> list[str]:
        if self == PackageSources():
            return list(lines)
        document = json.dumps(asdict(self), separators=(",", ":"))
        return [*lines, _PREFIX + base64.b64encode(zlib.compress(document.encode())).decode()]


def split_sources(requirements: Sequence[str]) -> tuple[list[str], PackageSources]:
    """Reverse `PackageSources.append_to`."""
    if not requirements or not requirements[-1].startswith(_PREFIX):
        return list(requirements), PackageSources()
    document = zlib.decompress(base64.b64decode(requirements[-1].removeprefix(_PREFIX)))
    return list(requirements[:-1]), PackageSources(**json.loads(document))


def rewrite_requirements(requirements: Sequence[str], rewrite: Callable[[str], str]) -> list[str]:
    """Apply a function to each line, and to the sources as JSON."""
    lines, sources = split_sources(requirements)
    rewritten = PackageSources(**json.loads(rewrite(json.dumps(asdict(sources)))))
    return rewritten.append_to(list(map(rewrite, lines)))


def remove_logins(text: str) -> str:
    """The user in a URL of SSH stays, because it is no credential."""
    return _LOGIN.sub("", text)


def has_login(text: str) -> bool:
    return _LOGIN.search(text) is not None


def refuse_index_logins(variables: Mapping[str, str]) -> None:
    """Raise UserError. These are variables that are no secrets, so every machine can read them."""
    for name, value in variables.items():
        if name.startswith(("PIP_", "UV_")) and has_login(value):
            raise UserError(f"the variable {name} has the login for an index", "pass it as a secret instead")


def is_remote(location: str) -> bool:
    return location.lower().startswith(("http://", "https://"))


def is_other_index(location: str) -> bool:
    return is_remote(location) and not is_pypi(location)


def normalize_index(url: str) -> str:
    return remove_logins(url).rstrip("/")


def is_pypi(location: str) -> bool:
    return is_remote(location) and urlsplit(location).hostname in _PYPI_HOSTS


def name_build(package: "Distribution") -> str:
    """Return the tags of the package's wheel. Wheels with other tags can have other code, also in one release."""
    tags = re.findall(r"(?m)^Tag: (\S+)", package.read_text("WHEEL") or "")
    return "py3-none-any" if "py3-none-any" in tags else " ".join(sorted(tags))


def digest_code(package: "Distribution", *, trusts_record: bool = True) -> str:
    """Cover only Python modules, because installers rewrite scripts, and no two compilers give the same binary."""
    digests: dict[str, str] = {}
    for path, digest, *_ in filter(None, csv.reader((package.read_text("RECORD") or "").splitlines())):
        if not path.endswith(".py") or path.startswith(("..", "/")):
            continue
        if not (digest and trusts_record):
            with open(str(package.locate_file(path)), "rb") as file:
                digest = "sha256=" + base64.urlsafe_b64encode(hashlib.file_digest(file, "sha256").digest()).decode()
        digests[path] = digest.rstrip("=")
    return hashlib.sha256(json.dumps(digests, sort_keys=True).encode()).hexdigest()[:32]
