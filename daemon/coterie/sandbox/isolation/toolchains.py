"""Finds the toolchains that version managers install in a user's home, so that steps can use them.

Each job has a private HOME. A job is given the directories listed in this module, and the environment variables that
version managers use to locate them. Directories that also contain tokens or keys are never listed, so only parts of
`~/.cargo`, `~/.cabal` and `~/.dotnet` are exposed.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from glob import escape, glob
from typing import Final

from coterie.sandbox.processes.masking import list_private_settings


@dataclass(frozen=True, slots=True)
class Toolchain:
    """A toolchain's location relative to a home directory: its `root`, which `variable` points to, and `extra_dirs`.

    `bin_dir` is appended to the PATH of steps, because a service has a shorter PATH than a login shell. `depth` is the
    number of levels between `root` and an installed version. If it is 0, the root cannot be relocated.
    """

    name: str
    root: str
    variable: str = ""
    extra_dirs: tuple[str, ...] = ()
    bin_dir: str = ""
    depth: int = 0


_DOTNET: Final = tuple(f".dotnet/{part}" for part in ("dotnet", "host", "packs", "sdk", "sdk-manifests", "shared"))
_TOOLCHAINS: Final = (
    Toolchain("rustup", ".rustup", "RUSTUP_HOME", (".cargo/bin",), ".cargo/bin", depth=2),
    Toolchain("go", "sdk", extra_dirs=("go/bin",)),
    Toolchain("pyenv", ".pyenv", "PYENV_ROOT", bin_dir=".pyenv/shims", depth=2),
    Toolchain("uv", ".local/share/uv/python", extra_dirs=(".local/share/uv/tools",)),
    Toolchain("pipx", ".local/share/pipx/venvs"),
    Toolchain("pipx", ".local/pipx/venvs"),
    Toolchain("poetry", ".local/share/pypoetry/venv"),
    *(
        Toolchain("conda", name, "CONDA")
        for name in ("miniconda3", "miniforge3", "mambaforge", "anaconda3", "miniconda", "anaconda", "micromamba")
    ),
    Toolchain("nvm", ".nvm", "NVM_DIR", depth=3),
    Toolchain("fnm", ".local/share/fnm", "FNM_DIR", depth=2),
    Toolchain("volta", ".volta", "VOLTA_HOME", bin_dir=".volta/bin", depth=4),
    Toolchain("nodenv", ".nodenv", "NODENV_ROOT", bin_dir=".nodenv/shims", depth=2),
    Toolchain("pnpm", ".local/share/pnpm"),
    Toolchain("bun", ".bun", bin_dir=".bun/bin"),
    Toolchain("deno", ".deno", bin_dir=".deno/bin"),
    Toolchain("asdf", ".asdf", "ASDF_DATA_DIR", bin_dir=".asdf/shims", depth=3),
    Toolchain("mise", ".local/share/mise", "MISE_DATA_DIR", depth=3),
    Toolchain("rbenv", ".rbenv", "RBENV_ROOT", bin_dir=".rbenv/shims", depth=2),
    Toolchain("rvm", ".rvm", "rvm_path"),
    Toolchain("sdkman", ".sdkman", "SDKMAN_DIR", depth=3),
    Toolchain("java", ".sdkman/candidates/java/current", "JAVA_HOME"),
    Toolchain("android", "Android/Sdk", "ANDROID_HOME"),
    Toolchain("ghcup", ".ghcup", extra_dirs=(".cabal/bin",), bin_dir=".ghcup/bin"),
    Toolchain("opam", ".opam", "OPAMROOT"),
    Toolchain("elan", ".elan", "ELAN_HOME", bin_dir=".elan/bin", depth=2),
    Toolchain("juliaup", ".julia/juliaup"),
    Toolchain("dotnet", ".dotnet", "DOTNET_ROOT", _DOTNET),
    Toolchain("homebrew", "/home/linuxbrew/.linuxbrew", bin_dir="/home/linuxbrew/.linuxbrew/bin"),
)
_PARTIALLY_EXPOSED: Final = frozenset({".dotnet"})
_VERSION_DIRS: Final = {"go": ("go[0-9]*", "gotip"), "deno": ("bin",)}
"""The installed versions in a root where the owner or the owner's programs may keep anything else."""
_DATA_PATHS: Final = {
    **dict.fromkeys(("asdf", "mise"), "installs/*postgres*/*/data"),
    "homebrew": "var/*",
    "pnpm": "store",
    "bun": "install/cache",
    "conda": "conda-bld",
}
"""The owner's data in toolchains: the databases of servers, and the packages of all projects, even private ones."""
_OPT_DIR: Final = "/opt"
_ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")


def find_toolchains(homes: Iterable[str], environ: Mapping[str, str] = os.environ) -> Iterator[tuple[Toolchain, str]]:
    """Yield each installed toolchain with its root: the value of its variable, or else the first match in `homes`."""
    homes = tuple(dict.fromkeys(homes))
    seen_variables: set[str] = set()
    for toolchain in _TOOLCHAINS:
        configured = environ.get(toolchain.variable, "") if toolchain.variable else ""
        contains_home = any(f"{home}/".startswith(configured.rstrip("/") + "/") for home in homes)
        candidates = (
            [configured]
            if configured.startswith("/") and not contains_home
            else [os.path.join(home, toolchain.root) for home in homes]
        )
        directory = next(filter(os.path.isdir, candidates), None)
        if directory is not None and (not toolchain.variable or toolchain.variable not in seen_variables):
            seen_variables.add(toolchain.variable)
            yield toolchain, directory


def find_toolchain_dirs(
    homes: Iterable[str], environ: Mapping[str, str] = os.environ, is_strict: bool = False
) -> tuple[list[str], list[str]]:
    """Return two lists: the writable root directories of version managers, and their read-only extra paths."""
    homes = tuple(homes)
    roots: list[str] = []
    read_only_paths: list[str] = []
    for toolchain, directory in find_toolchains(homes, environ):
        if is_strict and (patterns := _VERSION_DIRS.get(toolchain.name)):
            roots += (path.rstrip("/") for pattern in patterns for path in glob(f"{escape(directory)}/{pattern}/"))
        elif toolchain.root not in _PARTIALLY_EXPOSED:
            roots.append(directory)
        read_only_paths += list_extra_dirs(toolchain, homes)
    return roots, read_only_paths


def list_extra_dirs(toolchain: Toolchain, homes: Iterable[str]) -> Iterator[str]:
    """Return the existing paths that a toolchain needs besides its root."""
    return filter(os.path.exists, (os.path.join(home, name) for home in homes for name in toolchain.extra_dirs))


def build_toolchain_variables(homes: Iterable[str], environ: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the environment variables that let version managers find their directories regardless of HOME."""
    return {
        toolchain.variable: directory for toolchain, directory in find_toolchains(homes, environ) if toolchain.variable
    }


def append_toolchain_bins(path: str, homes: Iterable[str], environ: Mapping[str, str] = os.environ) -> str:
    """Return the search path with any missing toolchain `bin` directories appended."""
    homes = tuple(homes)
    directories = path.split(":")
    for toolchain, _ in find_toolchains(homes, environ):
        candidates = [os.path.join(home, toolchain.bin_dir) for home in homes if toolchain.bin_dir]
        directories += [
            directory for directory in candidates if os.path.isdir(directory) and directory not in directories
        ]
    return ":".join(directories)


def resolve_hidden_symlinks(path: str, homes: Iterable[str]) -> str:
    """Return the search path with the symlinks in home directories and /run resolved, because jobs cannot see them."""
    prefixes = tuple(f"{directory}/" for directory in (*homes, "/run"))
    return ":".join(os.path.realpath(entry) if entry.startswith(prefixes) else entry for entry in path.split(":"))


def find_installation_root(directory: str) -> str:
    """Return the directory to expose for a PATH entry: the enclosing virtual environment or node_modules, if any."""
    parent = os.path.dirname(directory.rstrip("/"))
    is_environment = any(os.path.exists(os.path.join(parent, marker)) for marker in _ENVIRONMENT_MARKERS)
    return parent if is_environment or directory.rstrip("/").endswith("/node_modules/.bin") else directory


def find_package_dir(path: str) -> str:
    """Return the directory of the package in /opt that contains `path`, or else `path`."""
    prefix = f"{_OPT_DIR}/"
    return prefix + path.removeprefix(prefix).partition("/")[0] if path.startswith(prefix) else path


def list_toolchain_data(homes: Iterable[str]) -> Iterator[str]:
    """Yield the files and directories inside toolchains that hold the owner's data."""
    for toolchain, root in find_toolchains(homes):
        if pattern := _DATA_PATHS.get(toolchain.name):
            yield from (path for path in glob(f"{escape(root)}/{pattern}") if not path.endswith("/var/homebrew"))
        if toolchain.name == "homebrew":
            yield from list_private_settings((f"{root}/etc",))


def remove_coterie_venv(path: str, prefix: str, base_prefix: str) -> str:
    """Return the search path without Coterie's virtual environment, whose packages steps should not see.

    If that leaves no Python on the path, append the environment's base interpreter.
    """
    if prefix == base_prefix:
        return path  # Coterie is installed in the system Python
    venv_bin = os.path.realpath(os.path.join(prefix, "bin"))
    directories = [directory for directory in path.split(":") if os.path.realpath(directory) != venv_bin]
    if not any(glob(os.path.join(directory, "python3")) for directory in directories):
        directories.append(os.path.join(base_prefix, "bin"))
    return ":".join(directories)
