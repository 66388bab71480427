"""Parses the options of `docker buildx build`. Source: docs.docker.com/reference/cli/docker/buildx/build."""

import argparse
import csv
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, NoReturn

from coterie.actions.runner.containers.ulimits import lower_ulimit
from coterie.actions.runner.images.image_names import normalize_image_name
from coterie_protocols.errors import UserError

_SAME_IN_PODMAN: Final = ("add-host", "build-arg", "build-context", "label", "shm-size", "ssh", "ulimit")
_OTHER_LISTS: Final = (
    "allow",
    "annotation",
    "attest",
    "cache-from",
    "cache-to",
    "no-cache-filter",
    "platform",
    "secret",
)
_VALUES: Final = (
    *("builder", "call", "cgroup-parent", "iidfile", "metadata-file", "network", "progress", "provenance", "sbom"),
    "target",
)
_CLASSIC_VALUES: Final = (
    *(("--memory", "-m"), ("--cpu-shares", "-c"), ("--memory-swap",), ("--cpu-period",), ("--cpu-quota",)),
    *(("--cpuset-cpus",), ("--cpuset-mems",), ("--isolation",), ("--security-opt",)),
)
"""Options of Docker's classic builder that have no effect with BuildKit either."""
_FLAGS: Final = ("check", "compress", "force-rm", "load", "no-cache", "pull", "push", "rm", "squash")
_TRUE: Final = ("true", "1", "t")
_FILE_EXPORTERS: Final = ("local", "tar", "oci")
_IMAGE_EXPORTERS: Final = ("docker", "image", "registry", "cacheonly")
_EXPORTER_KEYS: Final = frozenset({"type", "dest", "name", "push"})


@dataclass(frozen=True, slots=True)
class Export:
    """Writes the result to `dest`, as a directory or in the archive format that `kind` names."""

    kind: str
    dest: str


@dataclass(frozen=True, slots=True)
class BuildOptions:
    """One build. `podman_options` need no further handling, and `cache_dirs` are those of `--cache-to type=local`."""

    context: str
    file: str
    target: str
    tags: tuple[str, ...]
    platforms: tuple[str, ...]
    pushes: bool
    exports: tuple[Export, ...]
    podman_options: tuple[str, ...]
    cache_dirs: tuple[str, ...]
    id_file: str
    metadata_file: str
    is_quiet: bool


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UserError(message)


def _parse_arguments(arguments: Sequence[str]) -> argparse.Namespace:
    parser = _Parser(prog="docker buildx build", allow_abbrev=False)
    parser.add_argument("context")
    parser.add_argument("--file", "-f", default="")
    parser.add_argument("--quiet", "-q", action="store_true")
    for names in (("--tag", "-t"), ("--output", "-o"), *((f"--{name}",) for name in (*_SAME_IN_PODMAN, *_OTHER_LISTS))):
        parser.add_argument(*names, action="append", default=[])
    for name in _VALUES:
        parser.add_argument(f"--{name}", default="")
    for names in _CLASSIC_VALUES:
        parser.add_argument(*names, help=argparse.SUPPRESS)
    for name in _FLAGS:
        parser.add_argument(f"--{name}", action="store_true")
    words: list[str] = []
    for argument in arguments:  # a flag can have a value, as in `--push=false`
        name, equals, value = argument.partition("=")
        if not (equals and name.startswith("--") and name[2:] in (*_FLAGS, "quiet")):
            words.append(argument)
        elif value.lower() in _TRUE:
            words.append(name)
    return parser.parse_args(words)


def parse_options(arguments: Sequence[str], warn: Callable[[str], None]) -> BuildOptions:
    """Raise UserError for an option without which the result would be wrong, and `warn` of other unsupported ones."""
    given = _parse_arguments(arguments)
    if given.check or given.call not in ("", "build"):
        raise UserError("Podman's builder cannot check or outline a Dockerfile; remove `call` or `--check`")
    _warn_about_unsupported(given, warn)
    tags, pushes, exports = list[str](given.tag), given.push, list[Export]()
    for text in given.output:
        output = _parse_output(text, warn)
        tags += filter(None, output.get("name", "").split(","))
        pushes = pushes or output["type"] == "registry" or output.get("push", "").lower() in _TRUE
        if "dest" in output:
            exports.append(Export(output["type"], output["dest"]))
    platforms = tuple(
        dict.fromkeys(name.strip() for text in given.platform for name in text.split(",") if name.strip())
    )
    if pushes and not tags:
        raise UserError("a tag is needed to push the image")
    if len(platforms) > 1 and any(export.kind != "local" for export in exports):
        raise UserError("Podman's builder cannot write several platforms to one archive; build each separately")
    caches = map(parse_attributes, given.cache_to)
    return BuildOptions(
        context=given.context,
        file=given.file,
        target=given.target,
        tags=tuple(dict.fromkeys(map(normalize_image_name, tags))),
        platforms=platforms,
        pushes=pushes,
        exports=tuple(exports),
        podman_options=_translate(given),
        cache_dirs=tuple(cache["dest"] for cache in caches if cache.get("type") == "local" and "dest" in cache),
        id_file=given.iidfile,
        metadata_file=given.metadata_file,
        is_quiet=given.quiet,
    )


def _translate(given: argparse.Namespace) -> tuple[str, ...]:
    given.add_host = [host.replace("=", ":", 1) for host in given.add_host]
    given.ulimit = map(lower_ulimit, given.ulimit)
    options = [f"--{name}={value}" for name in _SAME_IN_PODMAN for value in getattr(given, name.replace("-", "_"))]
    options += map(_translate_secret, given.secret)
    if given.network not in ("", "default"):
        options.append(f"--network={given.network}")
    if given.no_cache or given.no_cache_filter:
        options.append("--no-cache")
    if given.pull:
        options.append("--pull-always")
    return tuple(options)


def _translate_secret(text: str) -> str:
    secret = parse_attributes(text)
    if not (id_ := secret.get("id")):
        raise UserError("a secret needs an `id`")
    file = secret.get("src") or secret.get("source")
    if variable := secret.get("env") or (secret.get("type") == "env" and (file or id_)):
        return f"--secret=id={id_},env={variable}"
    return f"--secret=id={id_},src={file}" if file else f"--secret=id={id_}"


def _parse_output(text: str, warn: Callable[[str], None]) -> dict[str, str]:
    output = parse_attributes(text) if "=" in text else {"type": "tar" if text == "-" else "local", "dest": text}
    kind = output.get("type", "")
    if kind not in (*_FILE_EXPORTERS, *_IMAGE_EXPORTERS):
        raise UserError(f"unknown output type '{kind}'")
    if kind in _FILE_EXPORTERS and not output.get("dest"):
        raise UserError(f"an output of type {kind} needs a `dest`")
    if "dest" in output and kind not in (*_FILE_EXPORTERS, "docker"):
        raise UserError(f"an output of type {kind} cannot have a `dest`")
    if output.pop("push-by-digest", "").lower() in _TRUE:
        raise UserError("Podman cannot push by digest; push a tag, or list all `platforms` in one build")
    if ignored := sorted(output.keys() - _EXPORTER_KEYS):
        warn(f"These attributes of the output are not supported by Podman's builder: {', '.join(ignored)}.")
    return output


def _warn_about_unsupported(given: argparse.Namespace, warn: Callable[[str], None]) -> None:
    attestations = (given.provenance, given.sbom, *given.attest)
    if any(text and text.lower() not in ("false", "0") and "disabled=true" not in text for text in attestations):
        warn("Podman's builder creates no provenance or SBOM attestations.")
    if given.annotation:
        warn("Annotations are not added: the image has Docker's format, in which HEALTHCHECK and SHELL are kept.")
    if given.no_cache_filter:
        warn("Podman's builder cannot disable the cache for single stages, so all stages are built again.")
    if entitlements := [name for name in given.allow if name != "network.host" and not name.startswith("fs")]:
        warn(f"These entitlements are not supported by Podman's builder: {', '.join(entitlements)}.")
    caches = [parse_attributes(text).get("type", "registry") for text in (*given.cache_from, *given.cache_to)]
    if external := sorted(set(caches) - {"gha", "local", "inline"}):
        warn(f"A cache of type {' or '.join(external)} is not used. Layers are reused on this machine instead.")


def parse_attributes(text: str) -> dict[str, str]:
    """Parse a list such as `type=image,"name=a,b"`."""
    fields = (field.strip().partition("=") for row in csv.reader(text.splitlines()) for field in row)
    return {key.lower(): value for key, _, value in fields if key}
