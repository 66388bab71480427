"""Finds the files in a conda installation that have a channel's login or token in a URL.

An installation has thousands of records, some of many megabytes, and is searched before every job.
"""

import os
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from coterie.sandbox.processes.conda_records import is_conda_record, remove_logins

EDGE_BYTES: Final = 16 * 1024
"""How much of each end of a JSON file is read. Its URLs come before or after its long lists of files or packages."""
CACHED_FILES_MAX: Final = 32 * 1024
CHANNEL_DEPTH_MAX: Final = 8
"""Mamba extracts packages into directories that follow the channel's URL."""


def list_conda_files_with_logins(installation: str) -> Iterator[str]:
    """Yield the records with a login, and all files of the cached indexes that came from a channel with one."""
    packages = f"{installation}/pkgs"
    entries = (*_scan(f"{installation}/conda-meta"), *_scan(packages))
    records = (*(entry.path for entry in entries), *_list_extracted_records(packages, CHANNEL_DEPTH_MAX))
    yield from (path for path in records if is_conda_record(path) and _has_login(path))
    cached = [(entry.name.partition(".")[0], entry.path) for entry in _scan(f"{packages}/cache") if entry.is_file()]
    private_indexes = {index for index, path in cached if path.endswith(".json") and _has_login(path)}
    yield from (path for index, path in cached if index in private_indexes)


def _list_extracted_records(directory: str, depth: int) -> Iterator[str]:
    for entry in _scan(directory):
        if not entry.is_dir(follow_symlinks=False):
            continue
        if os.path.isdir(f"{entry.path}/info"):
            yield f"{entry.path}/info/repodata_record.json"
        elif depth:
            yield from _list_extracted_records(entry.path, depth - 1)


def _scan(directory: str) -> list[os.DirEntry[str]]:
    try:
        return list(os.scandir(directory))
    except OSError:
        return []


def _has_login(path: str) -> bool:
    try:
        status = os.stat(path)
        return _search_file(path, status.st_size, status.st_ctime_ns)
    except OSError:
        return False  # a job cannot read it either


@lru_cache(maxsize=CACHED_FILES_MAX)
def _search_file(path: str, size: int, _changed_ns: int) -> bool:
    with open(path, "rb") as file:
        if path.endswith(".json") and size > 2 * EDGE_BYTES:
            content = file.read(EDGE_BYTES) + b"\n" + os.pread(file.fileno(), EDGE_BYTES, size - EDGE_BYTES)
        else:
            content = file.read()
    return remove_logins(content) != content
