"""Image stores that have Podman's records, but no files."""

import json
import os
from collections.abc import Mapping
from pathlib import Path

from coterie.actions.runner.images.image_stores import ImageStore, StoredImage
from coterie.actions.runner.images.store_directories import create_lock_files


def make_store(directory: Path, images: Mapping[str, tuple[int, int]], base_size: int = 0) -> ImageStore:
    """`images` has the time of the last use and the size of each image. All are built on one base layer."""
    store = ImageStore(directory)
    create_lock_files(store.storage)
    (directory / "index").mkdir()
    layers = [{"id": name, "parent": "base", "diff-size": size} for name, (_, size) in images.items()]
    records = {
        "layers": [{"id": "base", "diff-size": base_size}, *layers],
        "images": [{"id": name, "layer": name} for name in images],
    }
    for kind, value in records.items():
        (store.storage / f"overlay-{kind}/{kind}.json").write_text(json.dumps(value))
    for name in images:
        store.record(name, StoredImage(name, 0))
    for entry, name in store.list_entries():
        os.utime(entry, (images[name][0],) * 2)
    return store
