"""The names under which a forge's own Actions report jobs. Moved workflows keep them, so that branch rules do too."""

import re
from typing import Final

from coterie_protocols.dialects import get_moved_dialect
from coterie_protocols.workflow.syntax.workflow_name import read_top_level_name

NAME_CHARS_MAX: Final = 200
UNNAMED: Final = " "
"""The name of a workflow that has none. An empty one would mean that it has not moved."""


def format_check_name(host_type: str, workflow: str, event: str, job: str) -> str:
    """Return the name of a job's status, given the display names of the workflow and the job."""
    is_qualified = get_moved_dialect(host_type).qualifies_check_names
    return f"{workflow} / {job} ({event})".strip() if is_qualified else replace_emoji(job)


def replace_emoji(text: str) -> str:
    """Replace the characters that take four bytes in UTF-8, which GitHub rejects in a status."""
    return re.sub("[\U00010000-\U0010ffff]", "\N{REPLACEMENT CHARACTER}", text)


def read_workflow_name(text: str) -> str:
    return read_top_level_name(text)[:NAME_CHARS_MAX] or UNNAMED
