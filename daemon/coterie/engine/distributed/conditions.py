"""Translates the branches and the merge rule of a step into the `if` of its job."""

from typing import Final, assert_never

from coterie.engine.model import StepSpec, WorkflowSpec

ALWAYS: Final = "always()"
"""Makes a job eligible once its dependencies have finished with any result. Further terms restrict this."""

CONDITION_NEEDS_MAX: Final = 32
"""The maximum number of dependencies in a job's condition.

Each dependency uses up to 550 of the 21,000 characters that a condition may have.
"""

_UNSUCCESSFUL_RESULTS: Final = ("failure", "cancelled")


def build_job_condition(step: StepSpec, spec: WorkflowSpec) -> str:
    """Build the `if` of the job for a step that has dependencies or reads the results of other steps.

    With more than CONDITION_NEEDS_MAX dependencies, the merge rule is omitted. The job then starts, evaluates the rule
    itself from the results of its dependencies, and reports the step as skipped if necessary.
    """
    branch_terms = [f"needs.{id_}.outputs.arm == {_quote_literal(branch)}" for id_, branch in step.arms.items()]
    return " && ".join([ALWAYS, *branch_terms, *([] if _is_checked_in_job(step) else _build_merge_terms(step, spec))])


def _build_merge_terms(step: StepSpec, spec: WorkflowSpec) -> list[str]:
    needs = tuple(dict.fromkeys(step.needs))
    may_skip_ids = {other.id for other in spec.steps if other.if_ or _is_checked_in_job(other)}
    completed = [_build_completed_term(need, need in may_skip_ids) for need in needs]
    if not needs or step.merge == "ended":
        return []
    if len(needs) == 1:
        return completed
    match step.merge:
        case "all":
            return completed
        case "any" | "first":
            return [_join_with_or(completed)]
        case "none-failed":
            return [
                *(f"needs.{need}.result != '{result}'" for need in needs for result in _UNSUCCESSFUL_RESULTS),
                _join_with_or(completed),
            ]
        case _:
            assert_never(step.merge)


def _is_checked_in_job(step: StepSpec) -> bool:
    return len(step.needs) > CONDITION_NEEDS_MAX


def _build_completed_term(need: str, may_skip: bool) -> str:
    """Build the term that is true if a dependency completed or its failure was tolerated.

    A job that skips its own step also has the result `success`, so its `state` output must be checked too.
    """
    succeeded = f"needs.{need}.result == 'success'"
    return f"({succeeded} && needs.{need}.outputs.state != 'skipped')" if may_skip else succeeded


def _join_with_or(terms: list[str]) -> str:
    return f"({' || '.join(terms)})"


def _quote_literal(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"
