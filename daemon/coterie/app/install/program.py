"""Locates the program for the service, and copies it to where the system service can run it.

The system service cannot access home directories, and must not run files that unprivileged users can modify.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from importlib.metadata import Distribution, PackageNotFoundError, distribution, entry_points
from pathlib import Path
from typing import Final

import coterie
import coterie_protocols
from coterie.app.install.unit_files import PACKAGED_UNITS_DIR, find_units_dir
from coterie.system.links import find_links
from coterie.system.packages import format_package_command
from coterie_protocols.errors import NotFound, UserError

INSTALL_DIR: Final = Path("/opt/coterie")
MARKER_FILE: Final = "made-by-coterie-service-install"
"""The file that stores the copy's fingerprint. A directory without this file is never removed."""
LINK_PATH: Final = Path("/usr/local/bin/coterie")
_HIDDEN_DIRS: Final = tuple(map(Path, ("/home", "/root", "/run", "/tmp", "/var/tmp")))
_PACKAGED_PROGRAMS: Final = (Path("/usr/bin/coterie"), Path("/bin/coterie"))
_SYSTEM_PATH: Final = tuple(map(Path, ("/usr/local/bin", "/usr/bin", "/bin")))
_STEP_TYPES: Final = "coterie.step_executors"
_REQUIREMENT: Final = re.compile(r"([\w.-]+)\s*(?:\[([^]]*)])?")
_EXTRA: Final = re.compile(r"""extra\s*==\s*['"]([^'"]+)""")
_COMMAND: Final = "#!{python}\nfrom coterie.cli.main import main\n\nmain()\n"


def find_current_program() -> Path:
    """Return the `coterie` executable of the running installation. Raise NotFound if there is none."""
    for path in (Path(sys.argv[0]), Path(sys.prefix, "bin", "coterie")):
        if path.name == "coterie" and os.access(path, os.X_OK):
            return path.resolve()
    raise NotFound(f"`coterie` executable not found in {sys.prefix}", "install it: pipx install .")


def is_system_wide() -> bool:
    """Return whether the system service can run this installation in place and only root can modify it."""
    packages = (module.__path__[0] for module in (coterie, coterie_protocols))
    paths = [Path(path) for path in (sys.executable, sys.prefix, sys.base_prefix, *packages)]
    return all(path.stat().st_uid == 0 and not _is_hidden_from_service(path) for path in paths)


def copy_program(install_dir: Path = INSTALL_DIR) -> bool:
    """Copy this installation and its dependencies. Return False if an identical copy already exists."""
    bundle_dir = _find_bundle_dir()
    files = (
        dict(_iter_package_files())
        if bundle_dir is None
        else {path.relative_to(bundle_dir): path for path in bundle_dir.rglob("*")}
    )
    fingerprint = _compute_fingerprint(files)
    if (install_dir / MARKER_FILE).exists() and (install_dir / MARKER_FILE).read_text(encoding="utf-8") == fingerprint:
        return False
    new_dir, old_dir = (
        install_dir.with_name(f".{install_dir.name}-new"),
        install_dir.with_name(f".{install_dir.name}-old"),
    )
    for leftover in (new_dir, old_dir):
        shutil.rmtree(leftover, ignore_errors=True)
    if bundle_dir is None:
        subprocess.run([_find_python(), "-m", "venv", "--without-pip", new_dir], check=True)
        _copy_packages(next(new_dir.glob("lib/python3*/site-packages")), files)
        (new_dir / "bin" / "coterie").write_text(
            _COMMAND.format(python=install_dir / "bin" / "python"), encoding="utf-8"
        )
        (new_dir / "bin" / "coterie").chmod(0o755)
    else:
        _copy_tree(bundle_dir, new_dir)
    (new_dir / MARKER_FILE).write_text(fingerprint, encoding="utf-8")
    if install_dir.exists():
        install_dir.rename(old_dir)
    new_dir.rename(install_dir)
    shutil.rmtree(old_dir, ignore_errors=True)
    return True


def _find_bundle_dir() -> Path | None:
    """Return the directory of the extracted `make package` archive that this process runs from, if any.

    Such an archive bundles its own Python.
    """
    python = Path(sys.base_prefix)
    return python.parent if python.name == "python" and (python.parent / "bin" / "coterie").exists() else None


def _copy_tree(source: Path, target: Path) -> None:
    target.mkdir()
    for path in source.iterdir():
        (_copy_tree if path.is_dir() else _copy_file)(path, target / path.name)


def _copy_file(source: Path, target: Path) -> None:
    """Copy a file as world-readable, and without its extended attributes.

    Those include the SELinux label of a home directory, with which systemd could not execute the file.
    """
    shutil.copyfile(source, target)
    status = source.stat()
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))  # bytecode is valid only for this time
    target.chmod(0o755 if os.access(source, os.X_OK) else 0o644)


def _copy_packages(packages: Path, files: Mapping[Path, Path]) -> None:
    """Copy files as world-readable and byte-compile them, because the service cannot write there later."""
    for target, path in files.items():
        (packages / target).parent.mkdir(parents=True, exist_ok=True)
        _copy_file(path, packages / target)
    subprocess.run([sys.executable, "-m", "compileall", "-q", packages], check=False)


def _compute_fingerprint(files: Mapping[Path, Path]) -> str:
    """Return a hash of the files' paths, sizes and modification times, ignoring bytecode."""
    sources = {target: path.stat() for target, path in files.items() if path.suffix != ".pyc"}
    lines = [f"{target} {stat.st_size} {stat.st_mtime_ns}" for target, stat in sources.items()]
    return hashlib.sha256("\n".join(sorted(lines)).encode()).hexdigest()


def link_program(program: Path, link: Path = LINK_PATH, packaged_programs: Sequence[Path] = _PACKAGED_PROGRAMS) -> bool:
    """Make `coterie` resolve to `program` for all users and for sudo. Return False if nothing changed.

    `packaged_programs` are the paths that a distribution package installs. A stale link would shadow them.
    """
    is_stale = link.is_symlink() and link.resolve() != program
    if any(path.resolve() == program for path in packaged_programs):
        if is_stale:
            link.unlink()
        return is_stale
    if link.exists() and not is_stale:
        return False
    link.unlink(missing_ok=True)
    link.parent.mkdir(parents=True, exist_ok=True)
    link.symlink_to(program)
    return True


def remove_program(install_dir: Path = INSTALL_DIR, link: Path = LINK_PATH) -> bool:
    """Remove the copy made by `copy_program`, and its link. Return False if there is no such copy."""
    if not (install_dir / MARKER_FILE).exists():
        return False
    if link.is_symlink() and link.readlink().is_relative_to(install_dir):
        link.unlink()
    shutil.rmtree(install_dir)
    return True


def _is_hidden_from_service(path: Path) -> bool:
    needed = (path.resolve(), *map(Path, find_links([path])))
    return any(part.is_relative_to(directory) for part in needed for directory in _HIDDEN_DIRS)


def _find_python() -> Path:
    """Return this installation's interpreter if the service can access it, else a system Python of that version."""
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    for path in (Path(sys.base_prefix, "bin", version), *(directory / version for directory in _SYSTEM_PATH)):
        if path.exists() and not _is_hidden_from_service(path):
            return path
    raise UserError(
        f"the system service cannot use the Python in {sys.base_prefix} because it is in a home directory",
        f"install {version} system-wide ({format_package_command(version)}), or add --user for a user service",
    )


def _iter_package_files() -> Iterator[tuple[Path, Path]]:
    """Yield (path relative to site-packages, source path) for every file to copy. Supports editable installs."""
    for module in (coterie, coterie_protocols):
        directory = Path(module.__path__[0])
        yield from (
            (source.relative_to(directory.parent), source) for source in directory.rglob("*") if source.is_file()
        )
    units = find_units_dir()  # outside the package in an editable installation
    yield from (
        (PACKAGED_UNITS_DIR / source.relative_to(units), source) for source in units.rglob("*") if source.is_file()
    )
    for package in _list_required_distributions():
        for file in package.files or ():
            path, target = Path(str(package.locate_file(file))), Path(file)
            is_coterie_file = target.parts[0] in ("coterie", "coterie_protocols") or target.suffix == ".pth"
            is_data = (
                ".." not in target.parts or "share" in target.parts
            )  # other files outside site-packages are scripts
            if is_data and not is_coterie_file and path.is_file():
                yield target, path


def _list_required_distributions() -> list[Distribution]:
    """Return this distribution, step type plugins, and their installed transitive dependencies."""
    pending = [
        ("coterie", "otel"),
        *((entry_point.dist.name, "") for entry_point in entry_points(group=_STEP_TYPES) if entry_point.dist),
    ]
    distributions: dict[tuple[str, str], Distribution] = {}
    while pending:
        name, extras = pending.pop()
        try:
            package = distribution(name)
        except PackageNotFoundError:
            continue  # required only on other platforms, or by an extra that is not installed
        if (package.name, extras) in distributions:
            continue
        distributions[(package.name, extras)] = package
        for requirement in package.requires or ():
            extra, match = _EXTRA.search(requirement), _REQUIREMENT.match(requirement)
            if match and (extra is None or extra[1] in extras.split(",")):
                pending.append((match[1], (match[2] or "").replace(" ", "")))
    return list(distributions.values())
