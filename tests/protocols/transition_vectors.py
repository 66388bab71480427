"""The histories for `vectors/transitions.json`. The expected states are written out, not computed."""

from dataclasses import replace

from coterie_protocols.clock.decisions import COTERIE_SEQUENCE, Confirmation, Slot
from coterie_protocols.clock.ops import RULES_V3, TriggerKey
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.clock.transitions import Observe, Transition, build_transition, derive_chain_id
from protocols.builders import key, run_of, submit
from protocols.finality_vectors import History, Json

TOPIC, MAIN = "repositories/app/cursors", "refs/heads/main"


class Pushes(History):
    """Pushes to one branch, as several pollers see them. Each poller knows only the start of the history."""

    def __init__(self) -> None:
        super().__init__(version=1)
        self.slot, self.runs, self.observations = Slot(COTERIE_SEQUENCE, 2), {}, {}

    def push(self, poller: int, commit: str, parent: Transition | None = None, *, is_observed=True) -> Transition:
        transition = build_transition(TOPIC, MAIN, parent, {MAIN: commit, "synced": "0"}, key(poller).peer_id, 1_000)
        order = ForgeOrder(transition.ref.chain, transition.position, (transition.ref,))
        op = replace(
            submit(occasion=TriggerKey("ci.yml", f"push/{commit}")), rules=RULES_V3, epoch=1, forge_order=order
        )
        event = self.pen.write(poller, op, parents=[self.observations[parent.id] if parent else self.submission])
        self.runs[transition.id] = run_of(event)
        if is_observed:
            self.observations[transition.id] = self.pen.write(poller, Observe((transition,)), parents=[event])
        return transition

    def confirm(self, *transitions: Transition, signers=(1, 2)) -> None:
        self.decide(Confirmation(transitions, tuple(self.observations[item.id].cid for item in transitions)), signers)

    def describe(self, head: Transition | None, *states: tuple[Transition, str]) -> Json:
        expected = {self.runs[transition.id]: state for transition, state in states}
        events = [event.data.hex() for event in self.pen.events]
        return {"events": events, "head": head.id if head else "", "runs": expected}


def a_late_transition_is_lost_with_its_descendants() -> Json:
    history = Pushes()
    first = history.push(2, "v1")
    third = history.push(2, "v3", first)
    history.confirm(first, third)
    late = history.push(3, "v2", first)
    later = history.push(3, "v3", late)
    return history.describe(third, (first, "confirmed"), (third, "confirmed"), (late, "lost"), (later, "lost"))


def a_force_push_back_is_a_new_event() -> Json:
    history = Pushes()
    first = history.push(2, "v1")
    second = history.push(2, "v2", first)
    again = history.push(2, "v1", second)
    history.confirm(first, second, again)
    return history.describe(again, (first, "confirmed"), (second, "confirmed"), (again, "confirmed"))


def a_confirmation_without_a_quorum_is_ignored() -> Json:
    history = Pushes()
    one, other = history.push(2, "v1"), history.push(3, "v1")
    newest = history.push(3, "v2", other)
    history.confirm(one, signers=(1,))
    return history.describe(newest, (one, "pending"), (other, "pending"), (newest, "pending"))


def a_run_without_an_observation_waits() -> Json:
    history = Pushes()
    return history.describe(None, (history.push(2, "v1", is_observed=False), "unobserved"))


def a_run_without_an_observation_loses_to_a_sibling() -> Json:
    history = Pushes()
    abandoned, other = history.push(2, "v1", is_observed=False), history.push(3, "v1")
    history.confirm(other)
    return history.describe(other, (abandoned, "lost"), (other, "confirmed"))


def build_transition_vectors() -> Json:
    builders = (
        a_late_transition_is_lost_with_its_descendants,
        a_force_push_back_is_a_new_event,
        a_confirmation_without_a_quorum_is_ignored,
        a_run_without_an_observation_waits,
        a_run_without_an_observation_loses_to_a_sibling,
    )
    return {
        "coterie": Pushes().pen.coterie,
        "topic": TOPIC,
        "subject": MAIN,
        "chain": derive_chain_id(TOPIC, MAIN),
        "histories": {build.__name__.replace("_", " "): build() for build in builders},
    }
