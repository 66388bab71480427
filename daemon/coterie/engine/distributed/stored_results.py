"""The artifacts that hold the results of a distributed run. See SPEC.md section 7.17."""

from typing import Final

from coterie.engine.functions.archives import create_artifact

RESULT_MEMBER: Final = "result.json"
RETURNED_ARTIFACT: Final = "workflow.returned"
"""Has the results that a workflow returns, by step, if one job runs all steps."""


def store_result(artifact: str, data: bytes) -> None:
    with create_artifact(artifact) as archive:
        archive.writestr(RESULT_MEMBER, data)
