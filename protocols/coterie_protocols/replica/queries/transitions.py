"""Queries about the recorded history of refs, pull requests and releases."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.clock.transitions import SYNCED_KEY, Transition, derive_chain_id
from coterie_protocols.scheduling.finality.chains import TransitionState
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State


@dataclass(frozen=True, slots=True)
class TransitionQueries:
    """The chains of transitions. A `topic` is that of a repository's cursors."""

    _state: State

    def get_heads(self, topic: str) -> Mapping[str, Transition]:
        """Return the newest transition of each subject that has not lost."""
        return self._state.chains.get_heads(topic, self._state.authority)

    def iterate_history(self, topic: str, subject: str) -> Iterator[Transition]:
        """Yield a subject's head and its ancestors, as far as they are not pruned."""
        links = self._state.chains.iterate_history(derive_chain_id(topic, subject), self._state.authority)
        return (link.transition for link in links)

    def get_tip(self, topic: str, subject: str) -> Transition | None:
        """Return a subject's last confirmed transition."""
        links = self._state.chains.iterate_confirmed(derive_chain_id(topic, subject), self._state.authority)
        return next((link.transition for link in links), None)

    def find_fork(self, topic: str, subject: str) -> Transition | None:
        """Return a transition that contradicts another decision, as after voters were forced or restored."""
        return self._state.chains.find_fork(derive_chain_id(topic, subject))

    def get_state(self, transition: Transition) -> TransitionState:
        return self._state.chains.get_state(transition.ref, self._state.authority)

    def list_subjects(self, prefix: str) -> list[tuple[str, str]]:
        """Return the topics with a prefix, with each of their subjects."""
        return self._state.chains.list_subjects(prefix)

    def get_current_head(self, topic: str, subject: str) -> Transition | None:
        """Return a subject's head if it is current. Otherwise, the notes of the topic have its cursors."""
        head, synced = next(self.iterate_history(topic, subject), None), self._state.get_note(topic, SYNCED_KEY)
        return head if head and head.is_current({SYNCED_KEY: synced.text} if synced else {}) else None

    def locate_commit(self, topic: str, ref: str, commit: str, key: str = "") -> ForgeOrder | None:
        """Return the place of the last time that a ref had a commit, or that a pull request's cursor `key` had it.

        A commit that is missing from the history has no place, because it may be newer than the head: its record may
        have lost, or be yet to come. While only notes describe the ref, it precedes all transitions.
        """
        history = self.iterate_history(topic, ref)
        found = next((item for item in history if item.cursors.get(key or ref) == commit), None)
        chain = derive_chain_id(topic, ref)
        if found is None:
            return None if self.get_current_head(topic, ref) else ForgeOrder(chain)
        return self._omit_confirmed(ForgeOrder(chain, found.position, (found.ref,)))

    def locate_run(self, run: Run) -> ForgeOrder:
        """Return the place of a run, which the runs that follow it share."""
        order = (run.submission.op.forge_order if run.submission else None) or ForgeOrder()
        is_confirmed = self._state.get_confirmation(run) == "confirmed"
        return ForgeOrder(order.chain, order.position, () if is_confirmed else order.awaited)

    def find_run(self, transition: Transition) -> Run | None:
        """Return a valid run that was recorded with a transition. Its followers name it too, but not as their last."""
        for run in self._state.runs:
            order = run.submission.op.forge_order if run.submission else None
            if order and order.awaited[-1:] == (transition.ref,) and not run.invalidation:
                return run
        return None

    def _omit_confirmed(self, order: ForgeOrder) -> ForgeOrder:
        """A confirmation is retained only for the runs that already name it, so a new run must not name an old one."""
        get_state, authority = self._state.chains.get_state, self._state.authority
        return replace(order, awaited=tuple(ref for ref in order.awaited if get_state(ref, authority) != "confirmed"))
