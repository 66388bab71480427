"""Builds the vectors of the reasons that programs compare."""

from typing import Any

from coterie_protocols.results import (
    ARTIFACT_UNAVAILABLE,
    NO_MACHINE,
    RUN_CANCELLED,
    WITHHELD,
    classify,
    format_fail_fast,
    format_timeout,
    is_failed_job,
)

OUTCOMES = (
    ("skipped", NO_MACHINE),
    ("success", NO_MACHINE),
    ("skipped", WITHHELD),
    ("skipped", "needs build, which did not succeed"),
    ("cancelled", format_timeout(360)),
    ("cancelled", f"call / test: {format_timeout(0.5)}"),
    ("cancelled", "the job took more than its 5 minutes"),
    ("cancelled", f"{format_timeout(5)}, or so"),
    ("skipped", format_timeout(5)),
    ("cancelled", "deadlock: concurrency group a is held by the job's own run or caller"),
    ("cancelled", "x / job: deadlock: concurrency group y is held by y, which is waiting for x"),
    ("cancelled", RUN_CANCELLED),
    ("cancelled", format_fail_fast("test (1)")),
    ("failure", f"step 'Download': {ARTIFACT_UNAVAILABLE} 'dist'"),
    ("failure", ""),
)


def build_reason_vectors() -> dict[str, Any]:
    return {
        "about": "SPEC.md section 7, Reasons; `failed` is whether the job is reported to users as failed",
        "vectors": [
            {
                "status": status,
                "reason": reason,
                "cause": classify(status, reason),
                "failed": is_failed_job(status, reason),
            }
            for status, reason in OUTCOMES
        ],
    }
