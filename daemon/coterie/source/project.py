"""Identifies the project of a source tree."""

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from coterie.formats.projects import Project, hash_mark
from coterie.source.git.git_command import query_git
from coterie.source.git.repository_names import find_hosted_name, find_repository_names, list_sources

HISTORY_S_MAX: Final = 120.0
LABEL_CHARS_MAX: Final = 60


def identify_project(root: Path) -> Project:
    source = Path(list_sources(os.path.realpath(root))[-1])
    origin = first_commit = ""
    if (root / ".git").exists():
        origin = find_hosted_name(find_repository_names(source))
        if query_git(root, "rev-parse", "--is-shallow-repository") == "false":  # a shallow history begins anywhere
            query = "rev-list", "--first-parent", "--max-parents=0", "HEAD"
            first_commit = query_git(root, *query, timeout_s=HISTORY_S_MAX)
    label = "".join(filter(str.isprintable, origin or source.name))[:LABEL_CHARS_MAX]
    full_name = "/".join(origin.split("/")[-2:])  # clones reach one host under several names, as over SSH
    return Project(label, hash_mark(f"{_identify_machine()} {source}"), hash_mark(full_name), hash_mark(first_commit))


def _identify_machine() -> str:
    """Unrelated projects on two machines can have the same path, such as `/app`."""
    with suppress(OSError):  # macOS and many containers lack the file
        if machine_id := Path("/etc/machine-id").read_text(errors="replace").strip():
            return machine_id
    return socket.gethostname()
