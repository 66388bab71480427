"""The name that a forge's own Actions give to a job."""

from coterie_protocols.dialects import get_moved_dialect
from coterie_protocols.workflow.expressions.values import to_text
from coterie_protocols.workflow.model import Json, PlannedJob


def format_job_name(job: PlannedJob, host_type: str) -> str:
    """Convert the name in a plan, which is GitHub's."""
    suffix = job.id.removeprefix(job.job)
    if not get_moved_dialect(host_type).sorts_matrix_values or not job.matrix or not job.name.endswith(suffix):
        return job.name
    return f"{job.name.removesuffix(suffix)} ({', '.join(_format_go(job.matrix[key]) for key in sorted(job.matrix))})"


def _format_go(value: Json) -> str:
    if isinstance(value, dict):
        return f"map[{' '.join(f'{key}:{_format_go(value[key])}' for key in sorted(value))}]"
    if isinstance(value, list):
        return f"[{' '.join(map(_format_go, value))}]"
    return "<nil>" if value is None else to_text(value)
