"""Moves the reusable images out of the storage of a job's engine, after the job's processes have ended.

The job controls that storage, so no program outside a sandbox opens it, and no link in it is followed. Only the layers
and records of images are moved, without their names: a later job finds nothing by name that it has not pulled or built,
and gets no container, volume or log. The format is that of containers-storage(1) with the overlay driver.
"""

import json
import os
import re
from base64 import b64encode
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, cast

from coterie.actions.runner.images.image_names import CACHE_KEY_PREFIX, UNEXPANDED_INSTRUCTIONS
from coterie.actions.runner.images.store_directories import create_lock_files
from coterie.sandbox.untrusted_files import read_guarded
from coterie.system.directories import open_directory

RECORDS_BYTES_MAX: Final = 32 * 1024**2
"""The limit for all the files that are read from one storage."""
NEEDS_MAX: Final = 10_000
EMPTY_IMAGE: Final = "localhost/coterie-empty:1"
"""The image of the helper containers. It is not saved, because a job that can use saved layers is not reusable."""
_LAYERS: Final = "overlay-layers/layers.json"
_IMAGES: Final = "overlay-images/images.json"
_NAME: Final = re.compile(r"[0-9A-Za-z]{1,64}")
_MOUNT: Final = re.compile(r"--mount=(\S*)")
_REUSABLE_MOUNT: Final = re.compile(r"type=(?:cache|secret|ssh|tmpfs)")
"""Podman 4 reuses the result of a RUN instruction with a bind mount even if the mounted files have changed."""
_INSTRUCTION: Final = re.compile(r'"/bin/sh -c #\(nop\) +(\w+)([^"]*)')
_KEPT_KEY: Final = re.compile(r"(?!names)[a-z-]+")
"""Podman ignores the case of keys, so `Names` would be names too."""
_Record = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ReusableImages:
    """The records of images, and of those layers that the storage has itself, with the name of each layer's link.

    `needs` names the layers and links that other stores must provide, as `list_provided` does.
    """

    images: list[_Record]
    layers: list[_Record]
    links: list[str]
    needs: frozenset[str]


def list_provided(storage: Path) -> set[str]:
    """Return the IDs of a store's layers, and the names of the links by which other layers refer to them."""
    directories = (storage / "overlay", storage / "overlay/l")
    return {name for directory in directories if directory.is_dir() for name in os.listdir(directory)}


@dataclass(slots=True)
class JobStorage:
    """The storage at `path` in the directory of a job."""

    job_dir: Path
    path: Path
    _bytes_read: int = 0

    def find_reusable(self, is_secret: Callable[[str], bool]) -> ReusableImages:
        """Raise ValueError if the storage is damaged."""
        own = {layer["id"]: layer for layer in self._read_records(_LAYERS)}
        records = (image for image in self._read_records(_IMAGES) if image.get("names") != [EMPTY_IMAGE])
        images = [image for image in records if self._is_reusable(image["id"], is_secret)]
        referenced = set[str]()
        for image in images:
            id_ = image.get("layer")
            while id_ and _check_name(id_) not in referenced:
                referenced.add(id_)
                id_ = own.get(id_, {}).get("parent")
        layers = [layer for id_, layer in own.items() if id_ in referenced]
        links = [_check_name(self._read(f"overlay/{layer['id']}/link")) for layer in layers]
        for layer in layers:
            lowers = filter(None, self._read(f"overlay/{layer['id']}/lower").split(":"))
            referenced.update(_check_name(lower.removeprefix("l/")) for lower in lowers)
        if len(needs := referenced - own.keys() - set(links)) > NEEDS_MAX:
            raise ValueError("the records refer to too many layers")
        return ReusableImages(images, layers, links, frozenset(needs))

    def move(self, reusable: ReusableImages, dest: Path) -> None:
        """Create a store at `dest`. Raise OSError on failure."""
        create_lock_files(dest)
        (dest / "overlay/l").mkdir(parents=True)
        ids = [layer["id"] for layer in reusable.layers]
        for id_, link in zip(ids, reusable.links, strict=True):
            (dest / "overlay/l" / link).symlink_to(f"../{id_}/diff")
        self._move_entries("overlay", ids, dest)
        self._move_entries("overlay-layers", (f"{id_}.tar-split.gz" for id_ in ids), dest)
        self._move_entries("overlay-images", (image["id"] for image in reusable.images), dest)
        for file, records in ((_LAYERS, reusable.layers), (_IMAGES, reusable.images)):
            nameless = [{key: record[key] for key in record if _KEPT_KEY.fullmatch(key)} for record in records]
            (dest / file).write_text(json.dumps(nameless), encoding="utf-8")

    def _move_entries(self, directory: str, names: Iterable[str], dest: Path) -> None:
        with open_directory(self.job_dir, (self.path / directory).relative_to(self.job_dir).parts) as descriptor:
            for name in set(names) & set(os.listdir(descriptor)):  # an empty layer has no tar-split file
                os.rename(name, dest / directory / name, src_dir_fd=descriptor)

    def _is_reusable(self, id_: str, is_secret: Callable[[str], bool]) -> bool:
        """Check an image's configuration, which has its instructions and their build arguments."""
        config = self._read(f"overlay-images/{id_}/={b64encode(f'sha256:{id_}'.encode()).decode()}")
        if not config:  # a manifest list, or only a name for an image in another store
            return False
        has_reusable_mounts = all(_REUSABLE_MOUNT.search(mount[1]) for mount in _MOUNT.finditer(config))
        if not has_reusable_mounts or _lacks_cache_key(config):
            return False
        return not is_secret(json.dumps(_parse(config), ensure_ascii=False))

    def _read_records(self, file: str) -> list[_Record]:
        value = _parse(self._read(file) or "null") or []
        if not isinstance(value, list) or not all(isinstance(item, dict) for item in cast("list[object]", value)):
            raise ValueError(f"{file} is not a list of records")
        records = cast("list[_Record]", value)
        for record in records:
            _check_name(record.get("id"))
        return records

    def _read(self, file: str) -> str:
        data = read_guarded(self.path / file, self.job_dir, RECORDS_BYTES_MAX - self._bytes_read) or b""
        self._bytes_read += len(data)
        if self._bytes_read > RECORDS_BYTES_MAX:
            raise ValueError("the records of the images are too large")
        return data.decode()


def _lacks_cache_key(config: str) -> bool:
    """Return whether a build with other arguments would reuse the image, because its Dockerfile was not adapted."""
    declared = set[str]()
    for match in _INSTRUCTION.finditer(config.replace("\\\\", " ").replace('\\"', " ")):
        name, text = match[1].upper(), match[2]
        is_unkeyed = name in UNEXPANDED_INSTRUCTIONS and CACHE_KEY_PREFIX not in text
        if name == "ARG":
            declared.update(text.split())
        elif is_unkeyed and not declared.isdisjoint(re.findall(r"\$\{?(\w+)", text)):
            return True
    return False


def _parse(text: str) -> object:
    try:
        return json.loads(text)
    except RecursionError:
        raise ValueError("a record is nested too deeply") from None


def _check_name(name: object) -> str:
    if not isinstance(name, str) or not _NAME.fullmatch(name) or name == "l":
        raise ValueError("a record has an invalid ID")
    return name
