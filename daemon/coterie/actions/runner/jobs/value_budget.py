"""Limits the values that the daemon holds for a job, because they count toward none of the job's own limits."""

import sys
from typing import Final

from coterie_protocols.workflow.expressions import ExpressionError

VALUES_BYTES_MAX: Final = 128 * 1024 * 1024


class ValueBudget:
    """The total size of the results of a job's expressions, and of the values that its steps store."""

    def __init__(self) -> None:
        self._remaining_bytes = VALUES_BYTES_MAX

    def charge(self, value: object) -> None:
        """Count a value and its content. Raise ExpressionError, and count nothing, if it does not fit.

        Booleans are free, so that conditions such as `always()` keep working.
        """
        remaining, pending = self._remaining_bytes, [value]
        while pending:
            item = pending.pop()
            remaining -= 0 if isinstance(item, bool) else sys.getsizeof(item)
            if remaining < 0:
                raise ExpressionError(
                    "evaluation",
                    f"the job's expressions, outputs and variables exceed {VALUES_BYTES_MAX // 2**20} MiB in total; "
                    "pass large data in files",
                )
            if isinstance(item, dict):
                pending += (*item, *item.values())
            elif isinstance(item, list):
                pending += item
        self._remaining_bytes = remaining
