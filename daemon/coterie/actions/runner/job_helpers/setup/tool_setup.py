"""Selects, downloads and prepares the version of a tool that a setup action asks for.

`select` finishes the work if the version is installed. Otherwise the daemon restores an earlier download, if there is
one, and calls `install`.
"""

import shlex
import shutil
from collections.abc import Collection, Generator, Mapping
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.setup.versions import Version, filter_versions, is_in_range, parse_version
from coterie.actions.runner.job_helpers.tools.tool import Release, Tool
from coterie_protocols.errors import UserError, show_or_measure

INSTALL_HINT = "Install it, or use --matrix to run only the installed versions"


def _create_tool(kind: str, home: str, cache: str, options: Mapping[str, str]) -> Tool:
    module = import_module(f"coterie.actions.runner.job_helpers.tools.{kind}")
    tool: Tool = getattr(module, kind.capitalize())(home, Path(cache), options)
    return tool


def select(
    kind: str, home: str, cache: str, options: Mapping[str, str], request: str, downloaded: list[str]
) -> dict[str, object]:
    """Select a version for `request`, a range or an alias. `downloaded` lists the versions that can be restored.

    Return the result of `install` if the version is installed, and otherwise the `version` and its `download_dir`.
    The options for all tools are `check-latest`, `allow-prereleases`, `lowest`, and `fallback`, a range to use if no
    releases can be listed. A job in an image also has the option `image`, and gets the image's own versions as `image`.
    """
    tool = _create_tool(kind, home, cache, options)
    try:
        is_in_range(Version((0, 0, 0)), tool.get_offline_range(request) or request)
    except ValueError:
        raise UserError(
            f"invalid or unsupported {tool.name} version {show_or_measure(repr(request))}; use a version or range "
            "such as 3.12, 20.x or >=18"
        ) from None
    installed = tool.find_installed()
    version = _choose_version(tool, request, {*installed, *filter(None, map(parse_version, downloaded))})
    own = {"image": " ".join(map(str, sorted(installed - tool.find_cached().keys())))} if "image" in options else {}
    if version in installed:
        return {**_prepare(tool, version, installed[version]), **own}
    directory = str(tool.get_download_dir(version))
    return {"version": str(version), "download_dir": directory, "warnings": tool.warnings, **own}


def predict(
    kind: str, home: str, cache: str, options: Mapping[str, str], request: str, downloaded: list[str], may_list: bool
) -> dict[str, str]:
    """Return the `version` that `select` would choose, if that is certain. Nothing is installed.

    The option `image` has the versions that `select` found in the job's image. They replace the machine's.
    """
    tool = _create_tool(kind, home, cache, options)
    installed = tool.find_cached() if "image" in options else tool.find_installed()
    available = {*installed, *filter(None, map(parse_version, (*downloaded, *options.get("image", "").split())))}
    version = _pick_without_listing(tool, request, available)
    version = version or (_choose_version(tool, request, available) if may_list else None)
    return {"version": str(version)} if version and not tool.warnings else {}


def _pick_without_listing(tool: Tool, request: str, available: Collection[Version]) -> Version | None:
    is_range = tool.get_offline_range(request) is None
    return _pick(tool, available, request) if is_range and not tool.options.get("check-latest") else None


def _choose_version(tool: Tool, request: str, available: Collection[Version]) -> Version:
    offline_range, check_latest = tool.get_offline_range(request), tool.options.get("check-latest")
    if version := _pick_without_listing(tool, request, available):
        return version
    try:
        releases = _list_releases(tool, request)
        range_ = request if offline_range is None else tool.resolve_alias(request, releases)
    except LookupError as error:
        raise UserError(str(error)) from None
    except UserError as error:
        version = _pick(tool, available, offline_range or request) or _pick(
            tool, available, tool.options.get("fallback") or request if offline_range is None else "x"
        )
        if version is None:
            raise UserError(
                _describe_missing(tool, request, available, f"cannot be downloaded ({error.message})")
            ) from None
        tool.warnings.append(
            f"Using {tool.name} {version}, which may not be what '{request}' selects on GitHub: cannot list the "
            f"releases ({error.message})"
        )
        return version
    version = (None if check_latest else _pick(tool, available, range_)) or _pick(tool, {*available, *releases}, range_)
    if version is None:
        raise UserError(_describe_missing(tool, request, available, "matches no downloadable release"))
    return version


def _pick(tool: Tool, versions: Collection[Version], range_: str) -> Version | None:
    matches = filter_versions(versions, range_, bool(tool.options.get("allow-prereleases")))
    return matches[0 if tool.options.get("lowest") else -1] if matches else None


def _list_releases(tool: Tool, request: str) -> Mapping[Version, Release]:
    try:
        return tool.list_releases(request)
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        raise UserError(f"the list of releases has an unexpected format: {error!r}") from None


def _describe_missing(tool: Tool, request: str, available: Collection[Version], problem: str) -> str:
    versions = ", ".join(map(str, sorted(available, reverse=True))) or "none"
    return f"{tool.name} {request} was not found {_locate(tool)} (installed: {versions}), and {problem}. {INSTALL_HINT}"


def _locate(tool: Tool) -> str:
    return "in the job's image" if "image" in tool.options else "on this machine"


def install(kind: str, home: str, cache: str, options: Mapping[str, str], version: str) -> dict[str, object]:
    """Download a version unless it has been restored, and prepare it.

    Return its `version` as the action outputs it, the plain version as `selected`, its `directory`, and `warnings`.
    """
    tool, parsed = _create_tool(kind, home, cache, options), parse_version(version)
    assert parsed is not None, "`select` returned this version"
    directory = tool.get_download_dir(parsed)
    program = tool.find_downloaded(directory)
    if program is None:
        log_line(f"Downloading {tool.name} {version}")
        try:
            program = _download(tool, parsed, directory)
        except UserError as error:
            problem = f"cannot be downloaded ({error.message})"
            raise UserError(_describe_missing(tool, version, tool.find_installed(), problem)) from None
    return _prepare(tool, parsed, program)


def _download(tool: Tool, version: Version, directory: Path) -> str:
    release = _list_releases(tool, str(version)).get(version)
    if release is None:
        raise UserError("it is no longer listed")
    with _create_empty_dir(directory):
        tool.download(version, release, directory)
        program = tool.find_downloaded(directory)
        if program is None:
            raise UserError(f"the build does not run {_locate(tool)}, which may lack glibc or another library")
    return program


@contextmanager
def _create_empty_dir(directory: Path) -> Generator[None]:
    """Create an empty directory, and remove it if the block fails, so that no later step finds a partial download."""
    if directory.is_symlink():
        directory.unlink()
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    try:
        yield
    except BaseException:
        shutil.rmtree(directory, ignore_errors=True)
        raise


def _prepare(tool: Tool, version: Version, program: str) -> dict[str, object]:
    directory = tool.prepare(version, program)
    marker = Path(f"{directory}.complete")  # other actions look for tools through it
    if directory.is_relative_to(tool.cache) and not marker.exists():  # a container's user may not own an existing one
        marker.touch()
    log_line(f"Using {tool.name} {version} from {program}")
    return {
        "version": tool.describe(version, directory),
        "selected": str(version),
        "directory": str(directory),
        "warnings": tool.warnings,
    }


def create_python_shims(home: str, cache: str, directory: str) -> dict[str, str]:
    """Put a shim for the newest installed Python of each minor version in `directory`, where uv can find them.

    Symlinks would not work: uv would record their directory as the `home` of a virtual environment, and Python would
    look for its standard library there.
    """
    Path(directory).mkdir(parents=True, exist_ok=True)
    for version, program in sorted(_create_tool("python", home, cache, {}).find_installed().items(), reverse=True):
        shim = Path(directory, "python{}.{}".format(*version.numbers))
        if not shim.exists():
            shim.write_text(f'#!/bin/sh\nexec {shlex.quote(program)} "$@"\n')
            shim.chmod(0o755)
    return {}


def write_file(path: str, text: str, overwrite: bool) -> dict[str, str]:
    """Write a settings file for a tool."""
    if overwrite or not Path(path).exists():
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_text(text, encoding="utf-8")
    return {}
