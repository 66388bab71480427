"""Claims the name of a command's state or schedule for its project."""

import os
import socket
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.options import Options
from coterie.formats.projects import Project, hash_mark
from coterie.source.git.git_command import query_git
from coterie.source.git.repository_names import find_hosted_name, find_repository_names, list_sources

if TYPE_CHECKING:
    from coterie.features.state.documents import NameClaimDocument

HISTORY_S_MAX: Final = 120.0
CLAIM_S_MAX: Final = 90.0
LABEL_CHARS_MAX: Final = 60


def claim_name(client: Client, options: Options, root: Path) -> str:
    """Return the ID of the project, which its jobs must show. Raise UserError if another project has the name."""
    project = asdict(identify_project(root))
    request = {"name": options.name, "project": project, "take_over": options.take_over, "schedule": bool(options.cron)}
    claim: NameClaimDocument = client.post("/v1/states/claim", request, timeout_s=CLAIM_S_MAX)
    if claim["taken_from"]:
        print_message(f"took over {options.name} from {claim['taken_from']}; its data is kept")
    return claim["project_id"]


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
