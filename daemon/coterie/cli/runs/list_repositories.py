"""Repository names in `coterie list`: those of local runs, and the one that `--repo` selects."""

import os
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from coterie.cli.render.run_list import get_local_source
from coterie.cli.runs.recorded_names import RecordedNames
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.formats.documents import RunOrExecutionDocument
from coterie.source.git.repository_names import (
    choose_recorded_name,
    find_hosted_name,
    find_repository_names,
    normalize_repository_name,
)
from coterie_protocols.errors import UserError


def name_local_runs(documents: Iterable[RunOrExecutionDocument], recorded: RecordedNames) -> set[str]:
    """Give each local run the repository name that a submission would have, and return the names.

    A run has the default name if it started before this user's commands had seen the record of its origin.
    """
    find_names = cache(find_repository_names)
    sources = [source for source in map(get_local_source, documents) if source and source["repository"]]
    for source in sources:
        name, directory = source["repository"].lower(), Path(source["directory"])
        if recorded and "/" not in name and os.path.exists(directory / ".git"):
            paths = find_names(directory)
            if paths and not find_hosted_name(paths) and name == choose_recorded_name(paths, {}).lower():
                name = choose_recorded_name(paths, recorded).lower()
        source["repository"] = name
    return {source["repository"] for source in sources}


def resolve_repository(client: Client, text: str, recorded: RecordedNames, local_names: set[str]) -> tuple[str, bool]:
    """Return the name that a value of `--repo` selects, and whether it is a full name rather than the end of one."""
    if text.startswith(("/", "./", "../", "~", "file://")) or text in (".", "..") or _is_bare_directory(text):
        return _name_path(text, recorded).lower(), True
    if "://" in text or "@" in text:
        return normalize_repository_name(text), False
    name = text.rstrip("/").removesuffix(".git").lower()
    # A work tree with a hosted origin has its host in the list, but not in its record.
    known = {*local_names, *(key.lower() for key, names in recorded.items() if not find_hosted_name(names))}
    if name not in known:
        with suppress(DaemonNotRunning):
            known = {row["repository"] for row in client.run_rows(1, repository=name)["rows"]}
    return name, name in known


def _is_bare_directory(text: str) -> bool:
    return text.rstrip("/").endswith(".git") and os.path.isdir(text)


def _name_path(text: str, recorded: RecordedNames) -> str:
    path = normalize_repository_name(text if text.startswith("file://") else os.path.abspath(os.path.expanduser(text)))
    if not os.path.isdir(path) and not any(path in names for names in recorded.values()):
        raise UserError(f"{path} is not a directory", "give a repository's name, URL or path")
    is_work_tree = os.path.isdir(path) and not os.path.isfile(os.path.join(path, "HEAD"))
    paths = find_repository_names(Path(path)) if is_work_tree else (path, path)  # an origin is named like its clones
    return find_hosted_name(paths) or choose_recorded_name(paths, recorded)
