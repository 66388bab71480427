"""Claims the name of a command's state or schedule for its project."""

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.options import Options
from coterie.source.project import identify_project
from coterie_protocols.workflow.run_metadata import RunMetadata

if TYPE_CHECKING:
    from coterie.features.state.documents import NameClaimDocument

CLAIM_S_MAX: Final = 90.0


def claim_name(client: Client, options: Options, root: Path) -> RunMetadata:
    """Return the entries by which jobs show their project. Raise UserError if another project has the name."""
    project = identify_project(root)
    request = {
        "name": options.name,
        "project": asdict(project),
        "take_over": options.take_over,
        "schedule": bool(options.cron),
    }
    claim: NameClaimDocument = client.post("/v1/states/claim", request, timeout_s=CLAIM_S_MAX)
    if claim["taken_from"]:
        print_message(f"took over {options.name} from {claim['taken_from']}; its data is kept")
    return RunMetadata(project=project.encode(), project_id=claim["project_id"])
