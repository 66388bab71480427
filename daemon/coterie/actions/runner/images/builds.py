"""Builds the image of an action. The machine's engine does that outside the job's sandbox, so it needs precautions."""

import errno
import hashlib
import json
import os
import re
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.containers.engines import ACTION_LABEL
from coterie.actions.runner.containers.factory import ContainerFactory
from coterie.actions.runner.containers.podman_limits import UNCONFINED_BUILDS, parse_podman_version
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.images.images import list_base_images
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import Exit
from coterie.sandbox.untrusted_files import read_guarded, remove_tree
from coterie.system.locations import get_home_dir

BUILD_FILE_BYTES_MAX: Final = 1024**2
COPIED_BYTES_MAX: Final = 1024**3
"""The limit on the files of a context that cannot be hard-linked. Their copies do not count toward the job's disk."""
_IGNORE_SUFFIXES: Final = (".dockerignore", ".containerignore")
_PREPROCESSED_SUFFIX: Final = ".in"
"""Podman passes a Dockerfile with this suffix through `cpp`, whose `#include` reads any file."""
_SYSTEM_POLICY: Final = Path("/etc/containers/policy.json")
_PULL_DENIED: Final = re.compile(
    r"unauthorized|denied:|pull access denied|authentication|basic auth|toomanyrequests", re.I
)


async def build_image(factory: ContainerFactory, dockerfile: Path, repository: str, uses: str, remedy: str) -> str:
    """Build an action's image and return its ID or name. Raise JobStepFailed on failure.

    `remedy` says how the job can get its own engine, if it has none.
    """
    tag = "coterie-action:" + hashlib.sha256(f"{repository} {uses} {dockerfile.name}".encode()).hexdigest()[:16]
    is_denied = False

    def write(line: str) -> None:
        nonlocal is_denied
        is_denied = is_denied or _PULL_DENIED.search(line) is not None
        factory.write(line)

    factory.write(f"##[group]Building the image of {uses} ({factory.client.engine})")
    context, root = factory.client.allocate_path("context"), factory.rules.workspace.root.resolve()
    try:
        file = await trio.to_thread.run_sync(prepare_context, dockerfile, root, context)
        if factory.stored is None:
            exit_status, image = await _build_on_machine(factory, file, tag, write, remedy)
        else:
            exit_status, image = await _build_in_job(factory, file, tag, write)
    finally:
        factory.write("##[endgroup]")
        await trio.to_thread.run_sync(remove_tree, context)
    if not exit_status.ok:
        hint = factory.puller.logins_hint if is_denied else ""
        raise JobStepFailed(f"cannot build the action's image: {exit_status}{hint}")
    factory.images.append(image)
    return image


async def _build_in_job(
    factory: ContainerFactory, dockerfile: Path, tag: str, write: Callable[[str], None]
) -> tuple[Exit, str]:
    for base in list_base_images(await trio.Path(dockerfile).read_text(encoding="utf-8", errors="replace")):
        try:
            await factory.ensure_image(ContainerSpec(base))
        except JobStepFailed as error:  # the build may not need this stage, or a step may have logged in
            factory.write(str(error))
    tag = f"localhost/{tag}-{factory.client.allocate_path('build').name}"
    arguments = (*factory.rules.get_build_options(), "--file", str(dockerfile), str(dockerfile.parent))
    return await factory.client.run("build", "--tag", tag, *arguments, listener=write), tag


async def _build_on_machine(
    factory: ContainerFactory, dockerfile: Path, tag: str, write: Callable[[str], None], remedy: str
) -> tuple[Exit, str]:
    client, options = factory.client, factory.rules.get_build_options()
    if client.engine.is_podman and factory.rules.level != "host":
        if UNCONFINED_BUILDS.may_affect(parse_podman_version(client.engine.version)):
            own_engine = f", give jobs their own engine ({remedy})" if remedy else ""
            raise JobStepFailed(
                f"{client.engine} would let the Dockerfile read and change files outside the job's sandbox. Install "
                f"{UNCONFINED_BUILDS.requirement}{own_engine}, or set `isolation: host`"
            )
        write_image_policy(policy := client.allocate_path("policy"), client.engine.image_store)
        options += ["--signature-policy", str(policy)]
    id_file = client.allocate_path("image")
    with factory.puller.select_logins() as env:
        exit_status = await client.run(
            *("build", "--label", f"{ACTION_LABEL}=1", "--tag", tag, "--iidfile", str(id_file)),
            *(*options, "--file", str(dockerfile), str(dockerfile.parent)),
            env=env,
            listener=write,
        )
    return exit_status, id_file.read_text().strip() if exit_status.ok else ""


def prepare_context(dockerfile: Path, root: Path, dest: Path) -> Path:
    """Copy the directory of a Dockerfile to `dest`, and return the file to build. Raise JobStepFailed on failure.

    The engine follows symlinks to the files that control the build, so those become copies of what the job can read.
    """
    _copy_context(dockerfile.parent, root, dest)
    name = dockerfile.name + (".dockerfile" if dockerfile.name.endswith(_PREPROCESSED_SUFFIX) else "")
    for suffix in _IGNORE_SUFFIXES:
        for ignore_file in filter(os.path.lexists, (dest / suffix, dest / f"{name}{suffix}")):
            _copy_build_file(dockerfile.with_name(ignore_file.name), root, ignore_file)
    _copy_build_file(dockerfile, root, dest / name)
    return dest / name


def _copy_build_file(source: Path, root: Path, dest: Path) -> None:
    content = read_guarded(source, root, BUILD_FILE_BYTES_MAX)
    if content is None or len(content) > BUILD_FILE_BYTES_MAX or (dest.is_dir() and not dest.is_symlink()):
        raise JobStepFailed(
            f"cannot read the action's {source.name}: it must be a file of at most 1 MiB inside the job's directories"
        )
    dest.unlink(missing_ok=True)
    dest.write_bytes(content)


def write_image_policy(dest: Path, image_store: str) -> None:
    """Write Podman's signature policy, limited to registries and its own store. Raise JobStepFailed on failure.

    Other sources, such as `tarball:`, read the machine's files.
    """
    own = get_home_dir() / ".config/containers/policy.json"
    source = own if own.exists() else _SYSTEM_POLICY
    try:
        policy = json.loads(source.read_bytes())
        registries = {"": policy["default"], **policy.get("transports", {}).get("docker", {})}
    except (OSError, ValueError, KeyError) as error:
        raise JobStepFailed(
            f"cannot read Podman's signature policy {source}: {error}; see containers-policy.json(5)"
        ) from None
    transports = {
        "docker": registries,
        "containers-storage": {f"[{image_store}]": [{"type": "insecureAcceptAnything"}]},
    }
    dest.write_text(json.dumps({"default": [{"type": "reject"}], "transports": transports}), encoding="utf-8")


def _copy_context(source: Path, root: Path, dest: Path) -> None:
    """Copy a build context to `dest`, where steps cannot replace its files.

    The engine reads the context with the daemon's privileges, so no symlink may lead it to files that the job cannot
    see. Raise JobStepFailed if `source` is outside `root`, which must be a resolved path.
    """
    try:
        source_fd = os.open(source, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise JobStepFailed(f"{source}: {error.strerror}") from None
    try:
        if not Path(os.readlink(f"/proc/self/fd/{source_fd}")).is_relative_to(root):
            raise JobStepFailed(f"{source} is outside the job's directories")
        dest.mkdir(mode=0o700, parents=True)
        remaining = COPIED_BYTES_MAX
        for path, directories, files, dir_fd in os.fwalk(".", dir_fd=source_fd):
            for name in directories + files:
                try:
                    remaining -= _add_entry(dir_fd, name, dest / path / name, remaining)
                except OSError as error:
                    raise JobStepFailed(f"cannot copy the action's {Path(path, name)}: {error.strerror}") from None
            # A step can replace a symlink with a directory after the link was copied, and the walk would then enter it.
            directories[:] = (name for name in directories if _is_real_directory(dest / path / name))
    finally:
        os.close(source_fd)


def _is_real_directory(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


def _add_entry(dir_fd: int, name: str, dest: Path, bytes_max: int) -> int:
    """Recreate a regular file, directory or symlink at `dest`, and return the bytes copied. Skip other file types."""
    mode = os.stat(name, dir_fd=dir_fd, follow_symlinks=False).st_mode
    if stat.S_ISDIR(mode):
        dest.mkdir(mode=stat.S_IMODE(mode) | 0o700)
    elif stat.S_ISLNK(mode):
        dest.symlink_to(os.readlink(name, dir_fd=dir_fd))
    elif stat.S_ISREG(mode):
        try:
            os.link(name, dest, src_dir_fd=dir_fd, follow_symlinks=False)
        except PermissionError:  # fs.protected_hardlinks: the file belongs to a container's user
            return _copy_file(dir_fd, name, dest, bytes_max)
    return 0


def _copy_file(dir_fd: int, name: str, dest: Path, bytes_max: int) -> int:
    """Copy a file that the job may replace or extend at any time, and return its size."""
    with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=dir_fd), "rb") as source:
        status = os.fstat(source.fileno())
        if status.st_size > bytes_max:
            raise OSError(errno.EFBIG, "the files of other users in its directory exceed 1 GiB")
        with dest.open("xb") as copy:
            os.sendfile(copy.fileno(), source.fileno(), 0, status.st_size)
    dest.chmod(status.st_mode & 0o777 | 0o400)
    return status.st_size
