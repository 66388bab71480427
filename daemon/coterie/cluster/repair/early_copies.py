"""Copies an artifact before its machine can leave, such as a job's results before the job ends.

Ordinary artifacts are copied after the event of their job. If the machine were lost in between, the job would count as
finished without its results, and neither failover nor `rerun --failed` would repeat it.
"""

from collections.abc import Container

from coterie.cluster.repair.exchange import COPIED_TWICE_BYTES_MAX, RepairClient, rank_holders
from coterie.cluster.repair.local_files import File
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.names import PeerId


async def copy_artifact(
    repair: RepairClient, artifact: Artifact, submitters: Container[PeerId], *, once: bool = False
) -> bool:
    """Return whether another machine has acknowledged a copy."""
    file = File(artifact.blob, artifact.size_bytes, artifact.created_ms, is_required=True)
    copies_max = 2 if file.size <= COPIED_TWICE_BYTES_MAX and not once else 1
    members = rank_holders(repair.replica, repair.list_members(), artifact.blob, submitters=submitters)
    return await repair.copy(file, members, copies_max)
