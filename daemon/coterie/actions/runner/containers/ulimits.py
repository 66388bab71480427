"""Reduces the `--ulimit` of a container or a build to what a job may have. Podman fails on a higher one."""

import re
import resource
from typing import Final

_ULIMIT: Final = re.compile(r"((?:--ulimit=)?([a-z]+)=)(-?\d{1,20}(?::-?\d{1,20})?)", re.ASCII)


def lower_ulimit(text: str, **job_limits: int) -> str:
    """Apply this process's hard limit, and the job's limit of the same name unless that is 0."""
    if not (match := _ULIMIT.fullmatch(text)) or not hasattr(resource, kind := f"RLIMIT_{match[2].upper()}"):
        return text
    bounds = (job_limits.get(match[2]) or -1, resource.getrlimit(getattr(resource, kind))[1])
    values = (min((n for n in (int(value), *bounds) if n >= 0), default=-1) for value in match[3].split(":"))
    return match[1] + ":".join(map(str, values))
