"""Picks the winning run when peers have started several for the same trigger key, such as one time of a schedule.

Partitioned peers may each start a run. Once they see each other's runs, they all pick the same winner. A finished run
beats an unfinished one, so that completed work is not repeated. Ties go to the least (Lamport time, run id). The
remaining tasks of the other runs are cancelled.

Quorum decisions come first: a run with a granted task wins, and a final run keeps the role with which it was sealed,
unless two were sealed as winners. Among the runs that name transitions, only the voters choose (see `chains`). Any
submitter can name a trigger key, so a poller's run that names transitions competes only with the runs of other pollers.
"""

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet

from coterie_protocols.clock.horizon import Horizon
from coterie_protocols.clock.ops import RunId, TriggerKey
from coterie_protocols.clock.submission import RULES_V4
from coterie_protocols.membership.authority import Authority
from coterie_protocols.results import EVENT_LOST
from coterie_protocols.scheduling.finality.chains import TransitionState
from coterie_protocols.scheduling.notes import is_authorized_poller
from coterie_protocols.scheduling.runs.run import Run


class TriggerDeduplicator:
    """The runs for each trigger key."""

    def __init__(self) -> None:
        self._runs: dict[TriggerKey, tuple[Run, ...]] = {}
        self._by_workflow: dict[str, dict[RunId, Run]] = {}

    def add_run(self, run: Run) -> None:
        trigger_key = _get_trigger_key(run)
        if trigger_key is not None:
            self._runs[trigger_key] = (*self._runs.get(trigger_key, ()), run)
            self._by_workflow.setdefault(trigger_key.workflow, {})[run.id] = run

    def get_winner(self, trigger_key: TriggerKey, authority: Authority) -> Run | None:
        """Return the winning run for a trigger key, if there is one."""
        runs = self._runs.get(trigger_key, ())
        return next((run for run in runs if not run.invalidation and run.is_valid(authority)), None)

    def get_all_runs(self, workflow: str) -> Iterable[Run]:
        """Return all triggered runs of a workflow, including duplicates and unauthorized runs."""
        return self._by_workflow.get(workflow, {}).values()

    def get_winners(self, workflow: str, authority: Authority) -> tuple[Run, ...]:
        """Return the winning triggered runs of a workflow, in order of arrival."""
        runs = self._by_workflow.get(workflow, {}).values()
        return tuple(run for run in runs if not run.invalidation and run.is_valid(authority))

    def drop_runs(self, run_ids: AbstractSet[RunId]) -> set[RunId]:
        """Drop runs, and return the remaining runs that share a trigger key with them."""
        changed = {key: runs for key, runs in self._runs.items() if any(run.id in run_ids for run in runs)}
        remaining = {
            trigger_key: survivors for trigger_key, runs in changed.items() if (survivors := _exclude(runs, run_ids))
        }
        self._runs = {**{key: runs for key, runs in self._runs.items() if key not in changed}, **remaining}
        self._by_workflow = {
            workflow: workflow_runs
            for workflow, by_id in self._by_workflow.items()
            if (workflow_runs := {id: run for id, run in by_id.items() if id not in run_ids})
        }
        return {run.id for runs in remaining.values() for run in runs}

    def update_winner(
        self, run: Run, authority: Authority, horizon: Horizon, get_confirmation: Callable[[Run], TransitionState]
    ) -> set[RunId]:
        """Pick the winner for the trigger key of `run` again, and return the runs whose validity changed.

        An unfinished run is invalidated if it was submitted before the time of the horizon and is not retained, because
        another run for its trigger key may have finished and been pruned.
        """
        trigger_key = _get_trigger_key(run)
        competitors = () if trigger_key is None else self._runs.get(trigger_key, ())
        lost = [competitor for competitor in competitors if get_confirmation(competitor) == "lost"]
        is_contested = len(competitors) > 1 or bool(lost)
        if not is_contested and not any(
            competitor.invalidation or _is_late(competitor, horizon) or competitor.is_sealed_duplicate(authority)
            for competitor in competitors
        ):
            return set()
        authorized = [item for item in competitors if item.is_valid(authority) and item not in lost]
        by_pollers = [item for item in authorized if _is_by_poller(item, authority)]
        contenders = by_pollers if any(map(_has_forge_order, by_pollers)) else authorized
        winner = min(contenders, key=lambda competitor: _get_precedence(competitor, authority), default=None)
        is_late = winner is not None and _is_late(winner, horizon) and not winner.is_complete(authority)
        duplicate_reason = EVENT_LOST if winner is None else f"run {winner.id} was started for the same trigger"
        changed: set[RunId] = set()
        for competitor in competitors:
            if (seal := competitor.get_decisions(authority).seal) is not None:
                is_second = winner is not None and _is_second_winner(competitor, winner, authority)
                reason = seal.invalidation or (duplicate_reason if is_second else "")
            elif competitor in lost:
                reason = duplicate_reason
            elif winner is None or competitor not in authorized:
                reason = ""
            elif is_late:
                reason = "its trigger is older than the retained history"
            else:
                is_left_to_voters = competitor in contenders and all(map(_has_forge_order, (competitor, winner)))
                reason = "" if competitor is winner or is_left_to_voters else duplicate_reason
            if competitor.invalidation != reason:
                competitor.invalidation = reason
                changed.add(competitor.id)
        return changed


def _is_second_winner(final: Run, winner: Run, authority: Authority) -> bool:
    """Return whether a final run is a duplicate although its seal does not say so. Its result stays.

    Runs without protected tasks have their own sequences, so two proposers can each seal a winner as a partition heals.
    """
    if final is winner or final.submission is None or final.submission.op.rules < RULES_V4:
        return False
    seal = winner.get_decisions(authority).seal
    return final.sequence == final.id and not _has_forge_order(final) and seal is not None and not seal.invalidation


def _is_by_poller(run: Run, authority: Authority) -> bool:
    return run.submission is not None and is_authorized_poller(run.submission.header, authority)


def _has_forge_order(run: Run) -> bool:
    return run.submission is not None and run.submission.op.forge_order is not None


def _is_late(run: Run, horizon: Horizon) -> bool:
    return run.origin is not None and run.origin.submitted_ms <= horizon.time_ms and run.id not in horizon.retained_runs


def _exclude(runs: tuple[Run, ...], run_ids: AbstractSet[RunId]) -> tuple[Run, ...]:
    return tuple(run for run in runs if run.id not in run_ids)


def _get_trigger_key(run: Run) -> TriggerKey | None:
    return run.origin.trigger_key if run.origin is not None else None


def _get_precedence(run: Run, authority: Authority) -> tuple[tuple[bool, ...], int, RunId]:
    assert run.submission is not None, "only submitted runs have a trigger key"
    decisions = run.get_decisions(authority)
    flaws = (
        run.is_sealed_duplicate(authority),
        not decisions.has_grants,
        decisions.seal is None,
        not run.is_complete(authority),
    )
    return flaws, run.submission.header.lamport, run.id
