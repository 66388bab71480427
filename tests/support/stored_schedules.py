"""Reads the schedules that release 0.6.0 has registered in batches. `tests/compat/make_schedules.sh` made them."""

import tarfile
from functools import cache
from pathlib import Path

from coterie_protocols.workflow.blobs.registration import FORMAT, RegisteredWorkflow, decode_registration_untrusted

ARCHIVE = Path(__file__).parents[1] / "compat/schedules-ea651a0.tgz"


@cache
def read_registered(file: str) -> RegisteredWorkflow:
    with tarfile.open(ARCHIVE) as archive:
        blobs = [archive.extractfile(entry).read() for entry in archive if entry.isfile() and "a/blobs/" in entry.name]
    workflows = (decode_registration_untrusted(blob) for blob in blobs if FORMAT.encode() in blob)
    return next(workflow for workflow in workflows if workflow.file == file)
