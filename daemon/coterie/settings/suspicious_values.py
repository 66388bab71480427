"""Detects valid settings that are probably mistakes.

Earlier releases accepted these values, so a daemon only warns about them. `coterie config set` rejects them.
"""

from collections.abc import Iterator
from typing import Final

from coterie.settings.settings import Settings, load_feature_models

PLAUSIBLE_BYTES_MIN: Final = 64 * 1024
"""A smaller amount of disk space or memory is presumably a number that lacks its unit."""


def find_suspicious_values(settings: Settings) -> Iterator[str]:
    """Yield a message for each suspicious value, with the value that was probably meant."""
    disk = settings.keep.disk or ""
    if disk.replace(".", "", 1).isdecimal() and 0 < float(disk) < PLAUSIBLE_BYTES_MIN:
        yield f"`keep.disk: {disk}` means {disk} bytes; add a unit, as in {disk}% or {disk}GiB"
    sizes = {
        "cache_bytes_max": settings.cache_bytes_max,
        "engine_resources.memory": settings.engine_resources.get("memory", 0),
    }
    for name, size in sizes.items():
        if 0 < size < PLAUSIBLE_BYTES_MIN:
            yield f"`{name}: {size:g}` means {size:g} bytes; add a unit, as in {size:g}GiB"
    for model in load_feature_models():
        yield from model.find_suspicious_values(settings.read(model))
    if "log_bytes_max" in settings.model_fields_set and settings.log_bytes_max > settings.blob_bytes_max:
        yield "`log_bytes_max` exceeds `blob_bytes_max`, so the longest logs cannot be stored; raise `blob_bytes_max`"
