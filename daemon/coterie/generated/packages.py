"""Installs requirements in a virtual environment that any job with the same interpreter can use."""

import hashlib
import json
import os
import platform
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from coterie.formats.generated_steps import LOGIN_SECRET, NO_DEPENDENCIES
from coterie.formats.index_tokens import IndexTokens
from coterie.formats.package_sources import PackageSources, digest_code, name_build, rewrite_requirements, split_sources
from coterie.generated.local_requirements import describe_local_requirements
from coterie.generated.package_indexes import PackageIndexes, read_index_tokens, restore_tokens
from coterie_protocols.errors import UserError


def compute_key(requirements: Sequence[str], tree: Path | None = None) -> str:
    """Return the key of the environment's cache. It covers the indexes, and the local files. Raise UserError."""
    machine = [os.path.realpath(sys.executable), sys.version, platform.machine(), platform.libc_ver()]
    indexes = PackageIndexes(*split_sources(requirements)).describe()
    local = describe_local_files(requirements, tree or Path.cwd())
    digest = hashlib.sha256(json.dumps([machine, indexes, requirements, *local]).encode())
    return f"coterie-packages-{digest.hexdigest()}"


def describe_local_files(requirements: Sequence[str], tree: Path) -> Iterator[str]:
    """Yield lines that change with the local packages, lists and indexes. Raise UserError."""
    lines, sources = _select_lines(requirements)
    in_tree = [word for words in sources.settings.values() for word in words if word.startswith("./")]
    return describe_local_requirements([*lines, *(f"-f {shlex.quote(path)}" for path in in_tree)], tree)


def _select_lines(requirements: Sequence[str]) -> tuple[list[str], PackageSources]:
    lines, sources = split_sources(requirements)
    if sources.lock is not None:
        from coterie.generated.locked_packages import select_locked  # slow to import

        lines += select_locked(sources.lock)
    return lines, sources


def install(requirements: Sequence[str], directory: Path) -> None:
    """Create the environment. Raise UserError, after which nothing may use it.

    Other members can read the log, and get the environment as a cache, so neither may have the token of an index.
    """
    tokens = read_index_tokens()
    try:
        _install(rewrite_requirements(requirements, partial(restore_tokens, tokens=tokens)), directory, tokens)
    except UserError as error:
        raise UserError(tokens.hide(error.message), error.hint) from None
    finally:
        for record in find_site_packages(directory).glob("*.dist-info/direct_url.json"):
            record.write_text(tokens.hide_in_urls(record.read_text()))


def _install(requirements: Sequence[str], directory: Path, tokens: IndexTokens) -> None:
    import venv
    from tempfile import NamedTemporaryFile

    lines, sources = _select_lines(requirements)
    indexes = PackageIndexes(lines, sources)
    indexes.check()
    python = directory / "bin" / "python"
    has_pip = find_spec("ensurepip") is not None
    venv.create(directory, clear=True, symlinks=True, with_pip=has_pip)
    pip = [str(python), "-P", "-m", "pip"] if has_pip else [sys.executable, "-P", "-m", "pip", "--python", str(python)]
    command = [*pip, "install", "--disable-pip-version-check", "--no-input", "-c", str(_declare_coterie(directory))]
    if NO_DEPENDENCIES in lines:
        command.append(NO_DEPENDENCIES)
    if IndexTokens([os.environ.get(LOGIN_SECRET, "")]):
        command.append("--no-cache-dir")  # the pages of an index can repeat its token
    with indexes.provide_variables() as env:
        for part in _divide(lines):
            # `-r` is relative to this file.
            with NamedTemporaryFile("w", encoding="utf-8", dir=".", suffix=".txt") as file:
                file.write("\n".join(part))
                file.flush()
                code = _run_pip([*command, "-r", file.name], env, tokens)
            if code:
                hint = f"see the output of pip; if an index needs a login, pass it as the secret {LOGIN_SECRET}"
                raise UserError(f"installing the requirements failed with exit code {code}", hint)
    _compare_code(directory, sources)
    _relocate_scripts(python)


def _run_pip(command: Sequence[str], env: Mapping[str, str], tokens: IndexTokens) -> int:
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        for line in process.stdout or ():
            sys.stdout.write(tokens.hide(line.decode(errors="replace")))
            sys.stdout.flush()
    return process.returncode


def _divide(lines: Sequence[str]) -> list[list[str]]:
    """Once one line has a hash, pip rejects those without one, such as a directory. A complete list can be split."""
    if NO_DEPENDENCIES not in lines:
        return [list(lines)]
    options = [line for line in lines if line.startswith("--") and line != NO_DEPENDENCIES]
    packages = [line for line in lines if not line.startswith("--")]
    parts = ([line for line in packages if "--hash" in line], [line for line in packages if "--hash" not in line])
    return [[*options, *part] for part in parts if part]


def _compare_code(directory: Path, sources: PackageSources) -> None:
    """Detect a package that the submitter has installed from an index which is in none of their settings."""
    from importlib.metadata import distributions

    for name, digests in sources.fingerprints.items():
        for package in distributions(name=name, path=[str(find_site_packages(directory))]):
            expected = digests.get(name_build(package))
            # Some wheels have wrong hashes in their RECORD, which only some installers correct.
            if expected not in (None, digest_code(package)) and expected != digest_code(package, trusts_record=False):
                raise UserError(
                    f"the index has another {name} {package.version} than your virtual environment",
                    "set the index that yours came from, as with PIP_INDEX_URL, or name a lock or requirements file",
                )


def _declare_coterie(directory: Path) -> Path:
    """Keep the installer from fetching a package named coterie for one that depends on it. Return its constraints."""
    from importlib.metadata import version

    release = version("coterie")
    metadata = find_site_packages(directory) / f"coterie-{release}.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: coterie\nVersion: {release}\n")
    constraints = directory / "constraints.txt"
    constraints.write_text(f"coterie=={release}\n")
    return constraints


def _relocate_scripts(python: Path) -> None:
    """Let the packages' commands find Python on the PATH, because each job has another home."""
    for script in python.parent.iterdir():
        if script.is_file() and not script.is_symlink():
            content = script.read_bytes()
            if content.startswith(b"#!"):
                content = content.replace(b"#!" + bytes(python), b"#!/usr/bin/env python")
                script.write_bytes(content.replace(bytes(python), b"python"))


def find_site_packages(directory: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))
