"""Finds the program that a service is to start, and copies it where the machine's service can reach it.

That service sees no homes, and must not run files that ordinary users can change.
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
from coterie.admin.install.unit_files import PACKAGED_UNITS_DIR, find_units_dir
from coterie_protocols.errors import NotFound, UserError

HOME: Final = Path("/opt/coterie")
MARK: Final = "made-by-coterie-service-install"
"""Tells the state of what was copied. An environment without it was made by somebody else, who may remove it."""
LINK: Final = Path("/usr/local/bin/coterie")
_UNSEEN: Final = tuple(map(Path, ("/home", "/root", "/run", "/tmp", "/var/tmp")))
_OTHERS: Final = (Path("/usr/bin/coterie"), Path("/bin/coterie"))
_SYSTEM_PATH: Final = tuple(map(Path, ("/usr/local/bin", "/usr/bin", "/bin")))
_STEP_TYPES: Final = "coterie.step_executors"
_REQUIREMENT: Final = re.compile(r"([\w.-]+)\s*(?:\[([^]]*)])?")
_EXTRA: Final = re.compile(r"""extra\s*==\s*['"]([^'"]+)""")
_COMMAND: Final = "#!{python}\nfrom coterie.cli.main import main\n\nmain()\n"


def this_program() -> Path:
    """The command `coterie` of the installation that runs now. Raises NotFound."""
    for path in (Path(sys.argv[0]), Path(sys.prefix, "bin", "coterie")):
        if path.name == "coterie" and os.access(path, os.X_OK):
            return path.resolve()
    raise NotFound(f"there is no command `coterie` in {sys.prefix}", "install it: pipx install .")


def is_for_all() -> bool:
    """Tells whether the machine's service can run this installation where it lies, and root alone can change it."""
    packages = (module.__path__[0] for module in (coterie, coterie_protocols))
    places = [Path(each).resolve() for each in (sys.prefix, sys.base_prefix, *packages)]
    return all(each.stat().st_uid == 0 and not _is_unseen(each) for each in places)


def copy_program(home: Path = HOME) -> bool:
    """Copies this installation, with what it needs and no more; False where just that is there already."""
    archive = _archive()
    files = dict(_files()) if archive is None else {path.relative_to(archive): path for path in archive.rglob("*")}
    mark = _state_of(files)
    if (home / MARK).exists() and (home / MARK).read_text(encoding="utf-8") == mark:
        return False
    new, old = home.with_name(f".{home.name}-new"), home.with_name(f".{home.name}-old")
    for left in (new, old):
        shutil.rmtree(left, ignore_errors=True)
    if archive is None:
        subprocess.run([_python(), "-m", "venv", "--without-pip", new], check=True)
        _fill(next(new.glob("lib/python3*/site-packages")), files)
        (new / "bin" / "coterie").write_text(_COMMAND.format(python=home / "bin" / "python"), encoding="utf-8")
        (new / "bin" / "coterie").chmod(0o755)
    else:
        shutil.copytree(archive, new)
    (new / MARK).write_text(mark, encoding="utf-8")
    if home.exists():
        home.rename(old)
    new.rename(home)
    shutil.rmtree(old, ignore_errors=True)
    return True


def _archive() -> Path | None:
    """The folder of an unpacked archive of `make package`, which brings a Python of its own, if this runs from one."""
    python = Path(sys.base_prefix)
    return python.parent if python.name == "python" and (python.parent / "bin" / "coterie").exists() else None


def _fill(packages: Path, files: Mapping[Path, Path]) -> None:
    """Copies files for all to read, and compiles what has not been compiled: nobody can do so later."""
    for target, path in files.items():
        (packages / target).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(path, packages / target)
        (packages / target).chmod(0o755 if os.access(path, os.X_OK) else 0o644)
    subprocess.run([sys.executable, "-m", "compileall", "-q", packages], check=False)


def _state_of(files: Mapping[Path, Path]) -> str:
    """Differs where a file does; what Python compiled when it ran does not count."""
    sources = {target: path.stat() for target, path in files.items() if path.suffix != ".pyc"}
    lines = [f"{target} {stat.st_size} {stat.st_mtime_ns}" for target, stat in sources.items()]
    return hashlib.sha256("\n".join(sorted(lines)).encode()).hexdigest()


def link_program(program: Path, link: Path = LINK, others: Sequence[Path] = _OTHERS) -> bool:
    """Has `coterie` mean this program for all users, and for sudo; False where it did before.

    `others` are what a package installs; a link to an older program would hide them.
    """
    is_older = link.is_symlink() and link.resolve() != program
    if any(path.resolve() == program for path in others):
        if is_older:
            link.unlink()
        return is_older
    if link.exists() and not is_older:
        return False
    link.unlink(missing_ok=True)
    link.parent.mkdir(parents=True, exist_ok=True)
    link.symlink_to(program)
    return True


def remove_program(home: Path = HOME, link: Path = LINK) -> bool:
    """Removes what `copy_program` made, and the link to it; False where there is nothing of the kind."""
    if not (home / MARK).exists():
        return False
    if link.is_symlink() and link.readlink().is_relative_to(home):
        link.unlink()
    shutil.rmtree(home)
    return True


def _is_unseen(path: Path) -> bool:
    return any(path.is_relative_to(folder) for folder in _UNSEEN)


def _python() -> Path:
    """The interpreter of this installation, or where that lies in a home, the system's of the same version."""
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    for path in (Path(sys.base_prefix, "bin", version), *(folder / version for folder in _SYSTEM_PATH)):
        if path.exists() and not _is_unseen(path.resolve()):
            return path
    raise UserError(
        f"the machine's service cannot use the Python in {sys.base_prefix}, which lies in a home",
        f"install {version} for all users (apt install {version}), or a service of your own: add --user",
    )


def _files() -> Iterator[tuple[Path, Path]]:
    """The files of all packages: the place, from site-packages, and the file. Ours may be installed editable."""
    for module in (coterie, coterie_protocols):
        folder = Path(module.__path__[0])
        yield from ((each.relative_to(folder.parent), each) for each in folder.rglob("*") if each.is_file())
    units = find_units_dir()  # outside the package in an editable installation
    yield from ((PACKAGED_UNITS_DIR / each.relative_to(units), each) for each in units.rglob("*") if each.is_file())
    for package in _needed():
        for file in package.files or ():
            path, place = Path(str(package.locate_file(file))), Path(file)
            is_ours = place.parts[0] in ("coterie", "coterie_protocols") or place.suffix == ".pth"
            is_data = ".." not in place.parts or "share" in place.parts  # the rest are commands
            if is_data and not is_ours and path.is_file():
                yield place, path


def _needed() -> list[Distribution]:
    """This package, those that bring types of steps, and all that they require and that is installed."""
    wanted = [("coterie", "otel"), *((each.dist.name, "") for each in entry_points(group=_STEP_TYPES) if each.dist)]
    found: dict[tuple[str, str], Distribution] = {}
    while wanted:
        name, extras = wanted.pop()
        try:
            package = distribution(name)
        except PackageNotFoundError:
            continue  # it is for other systems, or for an extra that nobody installed
        if (package.name, extras) in found:
            continue
        found[(package.name, extras)] = package
        for requirement in package.requires or ():
            extra, match = _EXTRA.search(requirement), _REQUIREMENT.match(requirement)
            if match and (extra is None or extra[1] in extras.split(",")):
                wanted.append((match[1], (match[2] or "").replace(" ", "")))
    return list(found.values())
