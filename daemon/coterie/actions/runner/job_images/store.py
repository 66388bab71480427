"""The unpacked images of a machine. The daemon writes them, and its jobs and `coterie run` read them.

Each image is a directory with `root` and `image.json`. A job holds a shared lock on it, so it is not removed while in
use. `index.json` says which directory each image ID has.
"""

import fcntl
import json
import os
import shutil
import sys
import zlib
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import trio

from coterie.sandbox.untrusted_files import remove_tree
from coterie.system.apparmor import add_launcher
from coterie.system.changes import ChangeNotifier
from coterie.system.disk import translate_disk_errors, write_file_durably
from coterie_protocols.errors import UserError
from coterie_protocols.names import IMAGE_LABEL_PREFIX, Cid, RunId

JOB_IMAGES_DIR: Final = "job-images"
UNPACK_S_MAX: Final = 3600.0
FREE_SHARE: Final = 0.75
"""The share of the free disk space that one image may take."""
_UNPACKER_VERSION: Final = 1
"""A change makes machines unpack their images again."""
_INDEX: Final = "index.json"
_DESCRIPTION: Final = "image.json"


class UnpackedImage(NamedTuple):
    root: str
    digest: str
    env: Mapping[str, str]


class ImageIndex(NamedTuple):
    """The image ID of each label, the directory of each ready image, and the blobs that other machines may need."""

    labels: Mapping[str, str] = {}
    ready: Mapping[str, str] = {}
    blobs: Sequence[Cid] = ()


def name_image_dir(digest: str, subordinate: tuple[int, ...]) -> str:
    """Return the name of an image's directory. The owners of its files depend on the subordinate IDs."""
    return f"{digest.partition(':')[2]}-{zlib.crc32(repr(subordinate).encode(), _UNPACKER_VERSION):08x}"


class JobImageStore:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.offered_labels: tuple[str, ...] = ()
        """The labels of the images that this process has verified. `changes` reports when they change."""
        self.changes = ChangeNotifier[None]()
        self.explain_unused: Callable[[RunId, Sequence[str]], str] = lambda _run, _labels: ""
        """Given a job without an image, returns why it lacks that of its label, or "" if its labels have none."""

    def read_index(self) -> ImageIndex:
        """Return the index. That of another user counts as empty, because its files have that user's IDs."""
        try:
            if self.directory.stat().st_uid != os.geteuid():
                return ImageIndex()
            return ImageIndex(**json.loads((self.directory / _INDEX).read_bytes()))
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return ImageIndex()

    def publish(self, index: ImageIndex) -> None:
        """Replace the index, and offer its ready images. Raise DiskFailed on disk errors."""
        if index._replace(blobs=list(index.blobs)) != (old := self.read_index())._replace(blobs=list(old.blobs)):
            with translate_disk_errors(self.directory):
                self.directory.mkdir(mode=0o700, exist_ok=True)
                write_file_durably(self.directory / _INDEX, json.dumps(index._asdict()).encode())
        if (labels := tuple(IMAGE_LABEL_PREFIX + id_ for id_ in index.ready)) != self.offered_labels:
            self.offered_labels = labels
            self.changes.notify(None)

    def measure(self) -> int:
        """Return the disk usage of the unpacked images, in bytes."""
        descriptions = (self._read_description(file.parent.name) for file in self.directory.glob(f"*/{_DESCRIPTION}"))
        return sum(description[2] for description in descriptions if description)

    def has(self, name: str) -> bool:
        """Return whether an image is unpacked, and still has its top-level entries."""
        try:
            description = json.loads((self.directory / name / _DESCRIPTION).read_bytes())
            return set(os.listdir(self.directory / name / "root")).issuperset(description.get("entries", ()))
        except FileNotFoundError:
            return False

    def _read_description(self, name: str) -> tuple[str, dict[str, str], int] | None:
        try:
            description = json.loads((self.directory / name / _DESCRIPTION).read_bytes())
        except FileNotFoundError:
            return None
        return description["digest"], description["env"], description["bytes"]

    @contextmanager
    def use(self, name: str | None) -> Generator[UnpackedImage | None]:
        """Yield the image in a directory and keep it from being removed, or yield None if it is not there."""
        with self._lock(name, fcntl.LOCK_SH) as is_locked:
            description = self._read_description(name) if name and is_locked and self.has(name) else None
            yield description and UnpackedImage(os.path.realpath(f"{self.directory}/{name}/root"), *description[:2])

    @contextmanager
    def _lock(self, name: str | None, kind: int) -> Generator[bool]:
        descriptor, is_locked = None, False
        try:
            if name is not None:
                descriptor = os.open(self.directory / name, os.O_RDONLY | os.O_CLOEXEC)
                fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
                is_locked = True
        except (FileNotFoundError, BlockingIOError):
            is_locked = False
        try:
            yield is_locked
        finally:
            if descriptor is not None:
                os.close(descriptor)

    async def unpack(
        self, name: str, digest: str, env: Mapping[str, str], layers: Sequence[Path], subordinate: Sequence[int]
    ) -> None:
        """Unpack gzipped layers for jobs that have the `subordinate` IDs. Raise UserError on failure."""
        directory = self.directory / name
        with translate_disk_errors(directory):
            await trio.to_thread.run_sync(remove_tree, directory)  # from an interrupted attempt
            self.directory.mkdir(mode=0o700, exist_ok=True)  # only this user may execute the setuid programs
            (root := directory / "root").mkdir(parents=True)
            root.chmod(0o755)
            bytes_max = int(shutil.disk_usage(directory).free * FREE_SHARE)
        arguments = (str(root), str(bytes_max), " ".join(map(str, subordinate)), *map(str, layers))
        command = add_launcher(sys.executable, "-I", "-m", f"{__package__}.unpack", *arguments)
        problem = f"it took more than {UNPACK_S_MAX:.0f} s"
        with trio.move_on_after(UNPACK_S_MAX):
            process = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
            problem = process.stderr.decode(errors="replace").strip()[-300:] or f"exit code {process.returncode}"
            if process.returncode == 0:
                description = {"digest": digest, "env": env, "bytes": int(process.stdout), "entries": os.listdir(root)}
                await trio.run_process(("sync", "--file-system", str(root)))  # a crash must not leave empty files
                with translate_disk_errors(directory):
                    write_file_durably(directory / _DESCRIPTION, json.dumps(description).encode())
                return
        with translate_disk_errors(directory):
            await trio.to_thread.run_sync(remove_tree, directory)
        raise UserError(f"cannot unpack the image: {problem}", "free some disk space, or set another image")

    def remove_others(self, kept: Collection[str]) -> bool:
        """Remove the directories that are neither kept nor in use. Return whether none is in use. This call blocks."""
        is_done = True
        for name in {path.parent.name for path in self.directory.glob("*/root")}.difference(kept):
            is_done &= self.remove(name)
        return is_done

    def remove(self, name: str) -> bool:
        """Remove an image's directory unless it is in use, and return whether it was removed. This call blocks."""
        with self._lock(name, fcntl.LOCK_EX) as is_locked, translate_disk_errors(self.directory):
            if is_locked:
                (self.directory / name / _DESCRIPTION).unlink(missing_ok=True)
                remove_tree(self.directory / name)
            return is_locked
