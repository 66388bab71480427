"""Decides which of a commit's statuses are worth a write, and in which order. It does no I/O."""

from collections.abc import Collection, Sequence

from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.client.write_budget import Priority
from coterie.forge.reporting.reports import JobReport
from coterie_protocols.workflow.planning.task_specs import strip_placeholder

PlannedWrite = tuple[Priority, JobReport]


def count_cost(reports: Sequence[JobReport]) -> int:
    """Return the number of writes that the reports take, including the results of the pending ones."""
    return sum(2 if report.state == "pending" else 1 for report in reports)


def is_named(report: JobReport, rules: Sequence[RequiredCheck]) -> bool:
    """Return whether a rule requires a report. GitHub ignores the case of a status's name."""
    return any(check.name.lower() == report.context.lower() or check.matches(report.context) for check in rules)


def plan_writes(
    changed: Sequence[JobReport], shown: Collection[str], rules: Sequence[RequiredCheck] | None, surplus: int
) -> list[PlannedWrite]:
    """Return the reports to write, the most important first. `rules` is None if they cannot be read.

    At most `surplus` writes are optional. If that omits any report, the summary stands in for it.
    """

    def rank(report: JobReport) -> Priority:
        # The status of a whole matrix follows its jobs only if it was created before the expansion.
        is_placeholder = report.job is not None and strip_placeholder(report.job.id) != report.job.id
        is_dispensable = report.state == "pending" and report.context not in shown
        if (is_placeholder or not is_dispensable) and (rules is None or is_named(report, rules)):
            return Priority.POSSIBLY_REQUIRED if rules is None else Priority.REQUIRED
        is_owed = report.context in shown or (report.is_summary and not is_dispensable)
        return Priority.OWED if is_owed else Priority.OPTIONAL

    ordered = sorted(changed, key=lambda report: (rank(report), not report.is_summary))
    usual = [report for report in ordered if not report.is_stand_in or report.context in shown]
    if count_cost([report for report in usual if rank(report) is Priority.OPTIONAL]) <= max(0, surplus):
        return [(rank(report), report) for report in usual]
    planned: list[PlannedWrite] = []
    for report in ordered:
        if (priority := rank(report)) is Priority.OPTIONAL:
            if (report.state == "pending" and not report.is_summary) or count_cost([report]) > surplus:
                continue
            surplus -= count_cost([report])
        planned.append((priority, report))
    return planned
