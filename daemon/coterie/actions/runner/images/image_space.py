"""Keeps the machine's image stores and saved layers within a size limit, by removing the least recently used."""

import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from coterie.actions.runner.containers.engine import EngineFailed
from coterie.actions.runner.images.image_stores import ImageStore, list_stores, log_warning
from coterie.actions.runner.images.saved_layers import SavedLayers
from coterie.actions.runner.images.store_directories import lock_directory, remove_directory

STANDALONE_SHARE: Final = 0.1
"""The share of the free space, including their own, that the images of runs without a daemon may use."""


@dataclass(frozen=True, slots=True)
class _Item:
    """A layer set, or an image of a store with its index `entry`. An image without an entry has been replaced.

    `size` leaves out the layers that a more recently used image needs too.
    """

    directory: Path
    size: int
    used_ns: int
    store: ImageStore | None = None
    entry: Path | None = None


class ImageSpace:
    """The images and layers in `directory`. `size_bytes` is their size at the last scan."""

    def __init__(self, directory: Path, warn: Callable[[str], None] = log_warning) -> None:
        self._directory = directory
        self._warn = warn
        self.size_bytes = 0

    async def scan(self) -> list[_Item]:
        items = await trio.to_thread.run_sync(self._list_items)
        self.size_bytes = sum(item.size for item in items)
        return items

    def _list_items(self) -> list[_Item]:
        """Return the most recently used item first."""
        items = [_Item(item.directory, item.size, item.used_ns) for item in SavedLayers(self._directory).list_all()]
        for store in list_stores(self._directory):
            try:
                with suppress(FileNotFoundError):  # a cleanup has just changed it
                    items += _list_images(store)
            except (OSError, ValueError) as error:
                self._warn(f"cannot measure the images in {store.directory}: {error}")
        return sorted(items, key=lambda item: -item.used_ns)

    async def trim(self, bytes_max: int | None, *, dry_run: bool = False) -> list[int]:
        """Remove what exceeds the limit and is not open in any job. Return the size of each removed item.

        Every job opens the stores that it may read, so a busy machine would never release them. A store that has to
        shrink is therefore closed to new jobs, until a later call finds it unused.
        """
        items, removed = await self.scan(), list[int]()
        selected = {store.directory: list[_Item]() for store in list_stores(self._directory)}
        for item in () if bytes_max is None else _select_excess(items, bytes_max):
            selected.setdefault(item.directory, []).append(item)
        for directory, excess in selected.items():
            try:
                if await self._remove(directory, excess, dry_run):
                    removed += (item.size for item in excess)
            except (EngineFailed, OSError) as error:
                self._warn(f"cannot remove images from {directory}: {error}")
        if not dry_run:
            self.size_bytes -= sum(removed)
        return removed

    async def _remove(self, directory: Path, excess: list[_Item], dry_run: bool) -> bool:
        """Remove items of one store or layer set, unless a job has it open. Return whether none has."""
        if not excess:
            if not dry_run:
                ImageStore(directory).set_closed(False)
            return False
        store = excess[0].store
        with lock_directory(directory, is_exclusive=True) as is_unused:
            if dry_run:
                return is_unused
            if store is not None:
                store.set_closed(not is_unused)
            if is_unused and store is not None:
                await store.remove_entries([item.entry for item in excess if item.entry and _is_unchanged(item)])
            elif is_unused:
                await remove_directory(directory, self._directory)
            return is_unused

    async def trim_standalone(self) -> None:
        """Apply the limit for a directory that no daemon manages."""
        if await self.scan():
            await self.trim(int((shutil.disk_usage(self._directory).free + self.size_bytes) * STANDALONE_SHARE))


def _is_unchanged(item: _Item) -> bool:
    """Return False if a job has used the image since the scan."""
    return item.entry is not None and item.entry.exists() and item.entry.stat().st_mtime_ns == item.used_ns


def _select_excess(items: list[_Item], bytes_max: int) -> Iterator[_Item]:
    total = 0
    for item in items:
        if item.size > bytes_max or (total := total + item.size) > bytes_max:  # it must not displace all others first
            yield item


def _list_images(store: ImageStore) -> list[_Item]:
    """Measure a store by Podman's records, because its files are many and belong to the users of containers."""
    sizes, parents, top_layers = dict[str, int](), dict[str, str](), dict[str, str]()
    for driver in ("overlay", "vfs"):
        for layer in _read_records(store.storage / f"{driver}-layers/layers.json"):
            parents[layer["id"]] = parent = layer.get("parent", "")
            sizes[layer["id"]] = layer.get("diff-size", 0) + (sizes.get(parent, 0) if driver == "vfs" else 0)
        images = _read_records(store.storage / f"{driver}-images/images.json")
        top_layers |= {image["id"]: image.get("layer", "") for image in images}

    def take_size(image_id: str) -> int:
        size, layer_id = 0, top_layers.pop(image_id, "")
        while layer_id in sizes:
            size, layer_id = size + sizes.pop(layer_id), parents[layer_id]
        return size

    entries = sorted(((entry.stat().st_mtime_ns, entry, id_) for entry, id_ in store.list_entries()), reverse=True)
    listed = [(take_size(id_), used_ns, entry) for used_ns, entry, id_ in entries]
    replaced = sum(map(take_size, list(top_layers)))
    # The layers of interrupted pulls are removed only with the whole store, and so with its last image.
    if listed:
        listed[0] = (listed[0][0] + sum(sizes.values()), *listed[0][1:])
    else:
        replaced += sum(sizes.values())
    items = [_Item(store.directory, size, used_ns, store, entry) for size, used_ns, entry in listed]
    return [*items, _Item(store.directory, replaced, 0, store)] if replaced else items


def _read_records(file: Path) -> list[dict[str, Any]]:
    try:
        return json.loads(file.read_bytes() or "null") or []
    except FileNotFoundError:
        return []
