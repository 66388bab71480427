"""Builds, exports and pushes an image with Podman, in the namespaces of the job's engine."""

import json
import lzma
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from uuid import uuid4

from coterie.actions.runner.containers import podman_limits
from coterie.actions.runner.containers.platforms import NATIVE_PLATFORM
from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.buildx.cache_keys import add_cache_keys, add_mount_keys, remove_cache_keys
from coterie.actions.runner.job_helpers.buildx.dockerfile import adapt_dockerfile, list_flags
from coterie.actions.runner.job_helpers.buildx.instructions import format_instructions, parse_instructions
from coterie.actions.runner.job_helpers.buildx.mount_targets import install_runtime
from coterie.actions.runner.job_helpers.buildx.optional_sources import remove_empty_sources
from coterie.actions.runner.job_helpers.buildx.options import BuildOptions, Export, parse_options
from coterie.actions.runner.job_helpers.buildx.stages import (
    complete_mounted_stages,
    inherit_arguments,
    postpone_volumes,
    resolve_stages,
)
from coterie.actions.runner.job_helpers.engine.entry import JOB_ADDRESS, enter_engine
from coterie_protocols.errors import UserError

DIGEST_KEY: Final = "containerimage.digest"
ID_KEY: Final = "containerimage.config.digest"
_CHUNK_BYTES: Final = 1024 * 1024
_URL: Final = re.compile(r"(?:https?|git|ssh)://|git@")
_HINTS: Final = (
    (rb"exec format error", "RUN needs an emulator for this platform: install qemu-user-static on this machine"),
    (
        rb"STEP \d+/\d+: \w+ [^\n]*<<-?[\"']?\w",
        f"here-documents in a Dockerfile need {podman_limits.NO_HEREDOCS.requirement}",
    ),
)


@dataclass(frozen=True, slots=True)
class _Podman:
    program: str
    env: Mapping[str, str]
    is_quiet: bool

    def run(self, *arguments: str) -> None:
        """Run a command with its output on stderr, as Buildx does. Raise UserError on failure."""
        hints, error = dict[str, None](), ""
        command = (self.program, *arguments)
        with subprocess.Popen(command, env=self.env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            for line in map(remove_cache_keys, process.stdout or ()):
                if not self.is_quiet:
                    sys.stderr.buffer.write(line)
                    sys.stderr.buffer.flush()
                hints |= dict.fromkeys(hint for pattern, hint in _HINTS if re.search(pattern, line, re.I))
                if line.startswith(b"Error: "):
                    error = line.decode(errors="replace").removeprefix("Error: ").strip()
        if process.returncode:
            raise UserError("; ".join((error or f"podman {arguments[0]} exited with {process.returncode}", *hints)))

    def query(self, *arguments: str) -> str:
        process = subprocess.run((self.program, *arguments), env=self.env, capture_output=True, text=True, check=False)
        if process.returncode:
            raise UserError(f"podman {arguments[0]}: {process.stderr.strip()}")
        return process.stdout.strip()

    def query_version(self) -> tuple[int, ...]:
        return podman_limits.parse_podman_version(self.query("--version"))


def run(arguments: list[str], git_dir: str) -> dict[str, str]:
    """Build and return the metadata. This is the helper task of the action, which removes its `git_dir` afterwards."""
    try:
        if git_dir and not any(re.search("BUILDKIT_CONTEXT_KEEP_GIT_DIR=(1|true)", word) for word in arguments):
            shutil.rmtree(f"{git_dir}/.git", ignore_errors=True)  # the source tree may not be a repository
        return build(arguments, lambda message: log_line(f"##[warning]{message}"))
    finally:
        if git_dir:
            shutil.rmtree(git_dir)


def build(arguments: Sequence[str], warn: Callable[[str], None]) -> dict[str, str]:
    """Run `docker buildx build`, and return the metadata of the result. Raise UserError or OSError on failure."""
    options = parse_options(arguments, warn)
    logins = _find_logins()
    program, variables = enter_engine()
    env = {name: value for name, value in os.environ.items() if name not in ("CONTAINER_HOST", "REGISTRY_AUTH_FILE")}
    with TemporaryDirectory(prefix="buildx-") as name:
        directory = Path(name)
        (directory / "auth.json").write_text(json.dumps({"auths": logins}), encoding="utf-8")
        podman = _Podman(program, {**env, **variables, "REGISTRY_AUTH_FILE": f"{name}/auth.json"}, options.is_quiet)
        source = _prepare_source(podman, options, directory)
        # The last build leaves its tags and its base images in the engine, where steps expect ones that they can run.
        platforms = sorted(options.platforms or ("",), key=lambda platform: platform == NATIVE_PLATFORM)
        ids = [_build_platform(podman, options, source(platform), platform, directory) for platform in platforms]
        metadata = _publish(podman, options, ids, directory)
    for cache_dir in options.cache_dirs:  # workflows move or save this directory afterwards
        os.makedirs(cache_dir, exist_ok=True)
    for file, text in ((options.id_file, get_image_id(metadata)), (options.metadata_file, json.dumps(metadata))):
        if file:
            Path(file).write_text(text, encoding="utf-8")
    if options.is_quiet:
        print(get_image_id(metadata))
    return metadata


def get_image_id(metadata: Mapping[str, str]) -> str:
    """Return the ID of the image, or the digest of the manifest list if there are several platforms."""
    return metadata.get(ID_KEY) or metadata.get(DIGEST_KEY, "")


def _find_logins() -> dict[str, object]:
    """Return the logins of `docker login` and `podman login`, which the engine's own directories would hide."""
    runtime_dirs = (f"/tmp/podman-run-{os.getuid()}", f"/run/user/{os.getuid()}", os.environ.get("XDG_RUNTIME_DIR"))
    docker_dir = os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker"
    files = [Path(path, "containers/auth.json") for path in runtime_dirs if path]
    files += [Path(os.environ.get("REGISTRY_AUTH_FILE", "")), Path(docker_dir, "config.json")]
    # docker/login-action writes a login that has a `scope` to a directory of Buildx.
    files += sorted(Path(os.environ.get("BUILDX_CONFIG") or f"{docker_dir}/buildx").glob("config/**/config.json"))
    logins: dict[str, object] = {}
    for file in files:
        if not os.path.isfile(file):
            continue
        try:
            logins |= json.loads(file.read_bytes() or "{}").get("auths") or {}
        except (ValueError, AttributeError, TypeError):
            raise UserError(f"cannot read the registry logins in {file}: it is not a valid configuration") from None
    return logins


def _prepare_source(podman: _Podman, options: BuildOptions, directory: Path) -> Callable[[str], list[str]]:
    """Return a function from a platform to the arguments that name the Dockerfile, its stage and the context."""
    context, file = options.context, options.file
    if _URL.match(context) or _URL.match(file):
        return lambda _: [*([f"--file={file}"] if file else []), f"--target={options.target}", "--", context]
    if context == "-":
        context, file = _read_context(directory, file)
    if not os.path.isdir(context):
        raise UserError(f"the build context {context} is not a directory")
    defaults = (os.path.join(context, name) for name in ("Dockerfile", "dockerfile"))
    file = file or next(filter(os.path.exists, defaults), os.path.join(context, "Dockerfile"))
    content = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
    has_labels = any(option.startswith("--label=") for option in options.podman_options)
    has_mounts = any(flag.startswith(b"RUN --mount=") for flag in list_flags(content))
    version = podman.query_version() if has_mounts else ()
    marks_targets = podman_limits.DELETED_MOUNT_TARGETS.affects(version)
    content, target = adapt_dockerfile(content, options.target, has_labels=has_labels, marks_targets=marks_targets)
    ignore_file = next(filter(os.path.isfile, (f"{file}.dockerignore", os.path.join(context, ".dockerignore"))), "")
    ignored = Path(ignore_file).read_text(encoding="utf-8-sig", errors="replace") if ignore_file else ""
    instructions = list(remove_empty_sources(parse_instructions(content), context, ignored))
    if podman_limits.STALE_BIND_MOUNTS.affects(version):
        instructions = list(add_mount_keys(instructions, context, ignored))
    build_args = _read_build_args(options)

    def prepare(platform: str) -> list[str]:
        resolved = list(resolve_stages(instructions, build_args, platform))
        adapted = postpone_volumes(list(inherit_arguments(complete_mounted_stages(resolved))))
        (copy := directory / "Dockerfile").write_bytes(
            format_instructions(add_cache_keys(adapted, build_args, platform))
        )
        return [
            *([f"--runtime={install_runtime(directory)}"] if marks_targets else []),
            f"--file={copy}",
            f"--target={target}",
            *([f"--ignorefile={ignore_file}"] if ignore_file else []),
            "--",
            context,
        ]

    return prepare


def _read_build_args(options: BuildOptions) -> dict[bytes, bytes]:
    """An argument without a value takes that of the environment, if there is one."""
    given = (
        os.fsencode(option).split(b"=", 2) for option in options.podman_options if option.startswith("--build-arg=")
    )
    return {name: value[0] if value else os.environb[name] for _, name, *value in given if value or name in os.environb}


def _read_context(directory: Path, file: str) -> tuple[str, str]:
    """Return the context and the Dockerfile for standard input, which is either a Dockerfile or an archive."""
    (context := directory / "context").mkdir()
    with (saved := directory / "input").open("wb") as output:
        shutil.copyfileobj(sys.stdin.buffer, output)
    if not tarfile.is_tarfile(saved):
        return str(context), str(saved)
    try:
        _extract(saved, context)
    except (OSError, EOFError, zlib.error, lzma.LZMAError) as error:
        raise UserError(f"cannot extract the build context from standard input: {error}") from None
    saved.unlink()
    return str(context), file and os.path.join(context, file)


def _extract(file: Path, dest: Path) -> None:
    """Docker's clients do not pad the last block after they add a Dockerfile to an archive, and tar requires that."""
    command = ("tar", "--no-same-owner", "--ignore-zeros", "-xf", "-", "-C", dest)  # tar must read all its input
    with tarfile.open(file) as archive, subprocess.Popen(command, stdin=subprocess.PIPE) as process:
        assert archive.fileobj is not None
        assert process.stdin is not None
        archive.fileobj.seek(0)
        while data := archive.fileobj.read(_CHUNK_BYTES):
            process.stdin.write(data)
        process.stdin.write(bytes(-archive.fileobj.tell() % tarfile.BLOCKSIZE))
    if process.returncode:
        raise OSError(f"tar exited with {process.returncode}")


def _build_platform(podman: _Podman, options: BuildOptions, source: list[str], platform: str, directory: Path) -> str:
    """Build the image for one platform, write its exports, and return its ID."""
    arguments = [
        "build",
        "--format=docker",
        "--layers",
        f"--iidfile={directory}/id",
        *_resolve_gateway(podman, options),
    ]
    arguments += [*(f"--tag={tag}" for tag in options.tags), *([f"--platform={platform}"] if platform else [])]
    podman.run(*arguments, *source)
    id_ = (directory / "id").read_text(encoding="ascii").strip().removeprefix("sha256:")
    for export in options.exports:
        subdirectory = platform.replace("/", "_") if len(options.platforms) > 1 else ""
        _export(podman, Export(export.kind, os.path.join(export.dest, subdirectory).rstrip("/")), id_, options.tags)
    return id_


def _resolve_gateway(podman: _Podman, options: BuildOptions) -> Iterator[str]:
    """Yield Podman's options, with an address for `host-gateway`, which Podman 4.3 rejects in a build."""
    address = "127.0.0.1" if "--network=host" in options.podman_options else JOB_ADDRESS
    for option in options.podman_options:
        is_gateway = re.fullmatch(r"--add-host=.*:host-gateway", option)
        is_rejected = is_gateway and podman_limits.REJECTED_HOST_GATEWAY.may_affect(podman.query_version())
        yield option.removesuffix("host-gateway") + address if is_rejected else option


def _export(podman: _Podman, export: Export, id_: str, tags: Sequence[str]) -> None:
    with TemporaryDirectory(prefix="buildx-") as directory:
        dest = f"{directory}/archive" if export.dest == "-" else os.path.abspath(export.dest)
        os.makedirs(dest if export.kind == "local" else os.path.dirname(dest), exist_ok=True)
        if export.kind in ("docker", "oci"):
            Path(dest).unlink(missing_ok=True)
            names = tags if export.kind == "docker" else tags[:1]
            podman.query("save", f"--format={export.kind}-archive", f"--output={dest}", *(names or (id_,)))
        else:
            _export_files(podman, id_, dest, is_archive=export.kind == "tar")
        if export.dest == "-":
            with open(dest, "rb") as archive:
                shutil.copyfileobj(archive, sys.stdout.buffer)


def _export_files(podman: _Podman, id_: str, dest: str, *, is_archive: bool) -> None:
    container = podman.query("create", "--pull=never", "--entrypoint=none", id_)
    try:
        root = podman.query("mount", container)
        copy = ("cp", "-dR", "--preserve=mode,timestamps", *(entry.path for entry in os.scandir(root)), dest)
        command = ("tar", "-cf", dest, "-C", root, ".") if is_archive else copy
        if (is_archive or os.listdir(root)) and subprocess.run(command, check=False).returncode:
            raise UserError(f"cannot write the files of the image to {dest}")
    finally:
        podman.query("rm", "--force", "--volumes", container)


def _publish(podman: _Podman, options: BuildOptions, ids: Sequence[str], directory: Path) -> dict[str, str]:
    """Push the images if that was requested, and return the metadata."""
    metadata = {"image.name": ",".join(options.tags)} if options.tags else {}
    if len(ids) == 1:
        metadata[ID_KEY] = f"sha256:{ids[0]}"
        if options.pushes:
            return {**metadata, DIGEST_KEY: _push(podman, ("push",), ids[0], options.tags, directory)}
        return {**metadata, DIGEST_KEY: podman.query("image", "inspect", "--format={{.Digest}}", ids[0])}
    if not options.pushes:
        return metadata
    podman.query("manifest", "create", manifest := f"localhost/buildx-{uuid4().hex}")
    try:
        for id_ in ids:
            podman.query("manifest", "add", manifest, f"containers-storage:{id_}")
        return {**metadata, DIGEST_KEY: _push(podman, ("manifest", "push", "--all"), manifest, options.tags, directory)}
    finally:
        podman.query("manifest", "rm", manifest)


def _push(podman: _Podman, command: Sequence[str], image: str, tags: Sequence[str], directory: Path) -> str:
    """Push an image under each tag, and return the digest of the first."""
    for number, tag in enumerate(tags):
        podman.run(*command, f"--digestfile={directory}/digest-{number}", image, f"docker://{tag}")
    return (directory / "digest-0").read_text(encoding="ascii").strip()
