"""Finds the toolchains that version managers keep below a user's home, so that steps have them as their user has.

A job has a HOME of its own. It gets the folders named here, and the variables by which the managers find them. Folders
that hold tokens or keys beside programs are never named: of `~/.cargo`, `~/.cabal` and `~/.dotnet` only parts are.
"""

import os
import pwd
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from glob import glob
from typing import Final

from coterie.system.locations import home_dir


@dataclass(frozen=True, slots=True)
class Toolchain:
    """The place of a toolchain below a home: `root`, which the `variable` names, and more `folders`.

    The search path of steps ends with `programs`: a service has a shorter one than its user's shell. `depth` tells how
    many folders below `root` a version lies; without one the root cannot be moved.
    """

    name: str
    root: str
    variable: str = ""
    folders: tuple[str, ...] = ()
    programs: str = ""
    depth: int = 0


_DOTNET: Final = tuple(f".dotnet/{part}" for part in ("dotnet", "host", "packs", "sdk", "sdk-manifests", "shared"))
_KNOWN: Final = (
    Toolchain("rustup", ".rustup", "RUSTUP_HOME", (".cargo/bin",), ".cargo/bin", depth=2),
    Toolchain("go", "sdk", folders=("go/bin",)),
    Toolchain("pyenv", ".pyenv", "PYENV_ROOT", programs=".pyenv/shims", depth=2),
    Toolchain("uv", ".local/share/uv/python", folders=(".local/share/uv/tools",)),
    Toolchain("pipx", ".local/share/pipx/venvs"),
    Toolchain("pipx", ".local/pipx/venvs"),
    Toolchain("poetry", ".local/share/pypoetry/venv"),
    *(
        Toolchain("conda", name, "CONDA")
        for name in ("miniconda3", "miniforge3", "mambaforge", "anaconda3", "miniconda", "anaconda", "micromamba")
    ),
    Toolchain("nvm", ".nvm", "NVM_DIR", depth=3),
    Toolchain("fnm", ".local/share/fnm", "FNM_DIR", depth=2),
    Toolchain("volta", ".volta", "VOLTA_HOME", programs=".volta/bin", depth=4),
    Toolchain("nodenv", ".nodenv", "NODENV_ROOT", programs=".nodenv/shims", depth=2),
    Toolchain("pnpm", ".local/share/pnpm"),
    Toolchain("bun", ".bun", programs=".bun/bin"),
    Toolchain("deno", ".deno", programs=".deno/bin"),
    Toolchain("asdf", ".asdf", "ASDF_DATA_DIR", programs=".asdf/shims", depth=3),
    Toolchain("mise", ".local/share/mise", "MISE_DATA_DIR", depth=3),
    Toolchain("rbenv", ".rbenv", "RBENV_ROOT", programs=".rbenv/shims", depth=2),
    Toolchain("rvm", ".rvm", "rvm_path"),
    Toolchain("sdkman", ".sdkman", "SDKMAN_DIR", depth=3),
    Toolchain("java", ".sdkman/candidates/java/current", "JAVA_HOME"),
    Toolchain("android", "Android/Sdk", "ANDROID_HOME"),
    Toolchain("ghcup", ".ghcup", folders=(".cabal/bin",), programs=".ghcup/bin"),
    Toolchain("opam", ".opam", "OPAMROOT"),
    Toolchain("elan", ".elan", "ELAN_HOME", programs=".elan/bin", depth=2),
    Toolchain("juliaup", ".julia/juliaup"),
    Toolchain("dotnet", ".dotnet", "DOTNET_ROOT", _DOTNET),
    Toolchain("homebrew", "/home/linuxbrew/.linuxbrew", programs="/home/linuxbrew/.linuxbrew/bin"),
)
_SHOWN_IN_PARTS: Final = frozenset({".dotnet"})
_ENVIRONMENT_MARKS: Final = ("pyvenv.cfg", "conda-meta")


def user_homes() -> tuple[str, ...]:
    """The homes by HOME and by the user database; a user of a container may have no entry there."""
    try:
        return tuple(dict.fromkeys((str(home_dir()), pwd.getpwuid(os.geteuid()).pw_dir)))
    except KeyError:
        return (str(home_dir()),)


def found_toolchains(homes: Iterable[str], environ: Mapping[str, str] = os.environ) -> Iterator[tuple[Toolchain, str]]:
    """The toolchains that are there, each with its `root` folder: that of its variable, else in the first home."""
    homes = tuple(dict.fromkeys(homes))
    taken: set[str] = set()
    for each in _KNOWN:
        said = environ.get(each.variable, "") if each.variable else ""
        above = any(f"{home}/".startswith(said.rstrip("/") + "/") for home in homes)
        places = [said] if said.startswith("/") and not above else [os.path.join(home, each.root) for home in homes]
        place = next(filter(os.path.isdir, places), None)
        if place is not None and (not each.variable or each.variable not in taken):
            taken.add(each.variable)
            yield each, place


def toolchain_folders(homes: Iterable[str], environ: Mapping[str, str] = os.environ) -> tuple[list[str], list[str]]:
    """Whole folders of version managers, which add to them as they work; and single ones that are only read."""
    homes = tuple(homes)
    whole: list[str] = []
    parts: list[str] = []
    for each, place in found_toolchains(homes, environ):
        if each.root not in _SHOWN_IN_PARTS:
            whole.append(place)
        parts += (path for home in homes for part in each.folders if os.path.exists(path := os.path.join(home, part)))
    return whole, parts


def toolchain_variables(homes: Iterable[str], environ: Mapping[str, str] = os.environ) -> dict[str, str]:
    """The variables by which version managers find their folders, whatever HOME is."""
    return {each.variable: place for each, place in found_toolchains(homes, environ) if each.variable}


def with_programs(path: str, homes: Iterable[str], environ: Mapping[str, str] = os.environ) -> str:
    """The search path, and after it the programs of toolchains that it lacks."""
    homes = tuple(homes)
    folders = path.split(":")
    for each, _ in found_toolchains(homes, environ):
        places = [os.path.join(home, each.programs) for home in homes if each.programs]
        folders += [place for place in places if os.path.isdir(place) and place not in folders]
    return ":".join(folders)


def without_links(path: str, homes: Iterable[str]) -> str:
    """The search path with the folders themselves in the place of links below a home, where a job sees no links."""
    below = tuple(f"{home}/" for home in homes)
    return ":".join(os.path.realpath(each) if each.startswith(below) else each for each in path.split(":"))


def installation_of(folder: str) -> str:
    """The folder that programs in the search path need: of an environment, and of node_modules, all of it."""
    above = os.path.dirname(folder.rstrip("/"))
    is_environment = any(os.path.exists(os.path.join(above, mark)) for mark in _ENVIRONMENT_MARKS)
    return above if is_environment or folder.rstrip("/").endswith("/node_modules/.bin") else folder


def without_environment(path: str, prefix: str, base_prefix: str) -> str:
    """The search path without Coterie's own environment, whose packages are no business of steps.

    Where no other Python is left, the one that the environment was made from stands in.
    """
    if prefix == base_prefix:
        return path  # no environment: Coterie was installed into the machine's Python
    own = os.path.realpath(os.path.join(prefix, "bin"))
    folders = [folder for folder in path.split(":") if os.path.realpath(folder) != own]
    if not any(glob(os.path.join(folder, "python3")) for folder in folders):
        folders.append(os.path.join(base_prefix, "bin"))
    return ":".join(folders)
