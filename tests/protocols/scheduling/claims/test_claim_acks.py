"""Tests that a claimant starts only after the nearer candidates have acknowledged its claim."""

from collections.abc import Iterable

from coterie_protocols.clock.ops import Claim, Release
from coterie_protocols.effects import Effect, StartTask
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.replica.offer_acks import ANSWER_S_MAX
from coterie_protocols.scheduling.claims.claim_acks import ACK_WAIT_S_MAX
from coterie_protocols.stimuli import DrainRequested, PolicyChanged
from coterie_protocols.sync.messages import ClaimAck, ClaimQuery, OfferAck, OfferQuery
from protocols.builders import key, spec
from protocols.replica_harness import sends
from protocols.scheduler_scenario import SchedulerScenario


def has_start(effects: Iterable[Effect]) -> bool:
    return any(isinstance(effect, StartTask) for effect in effects)


def wait(scenario: SchedulerScenario, seconds: float) -> list[Effect]:
    return [effect for _, effect in scenario.stage.wait(seconds)]


def make_scenario(rank: int, slots: int = 2) -> SchedulerScenario:
    scenario = SchedulerScenario(spec("t"), rank=rank)
    scenario.stage.is_acknowledged = False
    for other in scenario.others:
        scenario.stage.announce(other, slots=slots)
    return scenario


def test_nearest_candidate_starts_without_asking() -> None:
    effects = make_scenario(0).begin()
    assert has_start(effects)
    assert not any(isinstance(message, ClaimQuery) for _, message in sends(effects))


def list_acknowledged(effects):
    return [message.claim for _, message in sends(effects) if isinstance(message, ClaimAck)]


def test_claimant_starts_once_every_nearer_candidate_has_acknowledged() -> None:
    scenario = make_scenario(2)
    effects = scenario.begin() + wait(scenario, 3.0)
    assert not has_start(effects)
    [claim] = {message.claim for _, message in sends(effects) if isinstance(message, ClaimQuery)}
    started = [has_start(scenario.stage.deliver_message(other, ClaimAck(claim))) for other in scenario.others]
    assert started == [False, True]


def test_members_without_slots_are_not_awaited() -> None:
    scenario = make_scenario(2, slots=0)
    assert has_start(scenario.begin() + wait(scenario, 1.5))


def test_claimant_starts_when_the_nearer_candidate_leaves() -> None:
    scenario = make_scenario(1)
    assert not has_start(scenario.begin() + wait(scenario, 2.0))
    assert has_start(scenario.stage.announce(scenario.others[0], leaving=True))


def test_candidate_that_never_answers_delays_the_start_for_a_limited_time() -> None:
    scenario = make_scenario(1)
    effects = scenario.begin()
    for _ in range(int(ACK_WAIT_S_MAX)):
        effects += scenario.stage.announce(scenario.others[0]) + wait(scenario, 1.0)
    assert not has_start(effects)
    assert has_start(wait(scenario, 2.0))


def test_query_is_answered_when_its_claim_arrives() -> None:
    scenario = make_scenario(0)
    claim = scenario.claim_of(scenario.others[0])
    effects = scenario.stage.deliver_message(scenario.others[0], ClaimQuery(claim.cid))
    assert not list_acknowledged(effects)
    effects = scenario.stage.deliver_events(scenario.submission, claim)
    assert list_acknowledged(effects) == [claim.cid]
    assert not has_start(effects + wait(scenario, 2.0))


def test_candidate_that_has_claimed_does_not_acknowledge_a_rival() -> None:
    scenario = make_scenario(0)
    assert has_start(scenario.begin())
    claim = scenario.claim_of(scenario.others[0])
    effects = scenario.stage.deliver_events(claim)
    effects += scenario.stage.deliver_message(scenario.others[0], ClaimQuery(claim.cid))
    assert not list_acknowledged(effects)


def test_release_of_an_unstarted_claim_waits_for_the_acknowledgements() -> None:
    scenario = make_scenario(1)
    stage = scenario.stage
    [(claim, _)] = stage.written(scenario.begin() + wait(scenario, 1.0), Claim)
    effects = stage.handle(DrainRequested(1, stage.peer, on=True, persistent=False)) + wait(scenario, 2.0)
    assert not stage.written(effects, Release)
    effects = stage.deliver_message(scenario.others[0], ClaimAck(claim.cid))
    assert stage.written(effects, Release)
    assert not has_start(effects)


def test_changed_offer_blocks_claims_until_the_members_know_it_and_their_events_have_arrived() -> None:
    scenario = make_scenario(0)
    stage = scenario.stage
    effects = stage.handle(PolicyChanged(Policy(repositories=("*",)))) + stage.handle(PolicyChanged(ALLOW_ALL))
    *_, query = (message for _, message in sends(effects) if isinstance(message, OfferQuery))
    effects = scenario.begin()
    event = scenario.pen.write(scenario.others[0])
    for other in scenario.others:
        seq = scenario.pen.last[key(other).peer_id].header.seq
        effects += stage.deliver_message(other, OfferAck(query.boot_ms, query.number, seq))
    assert not stage.written(effects + wait(scenario, 2.0), Claim)
    assert has_start(stage.deliver_events(event))


def test_member_that_ignores_an_offer_blocks_claims_for_a_limited_time() -> None:
    scenario = make_scenario(0)
    scenario.stage.handle(PolicyChanged(Policy(repositories=("*",))))
    scenario.stage.handle(PolicyChanged(ALLOW_ALL))
    assert not has_start(scenario.begin() + wait(scenario, ANSWER_S_MAX - 1))
    assert has_start(wait(scenario, 2.0))


def test_members_are_still_asked_when_discovered_after_an_unanswered_offer() -> None:
    scenario = make_scenario(0)
    scenario.stage.handle(PolicyChanged(Policy(repositories=("*",))))
    for _ in range(int(ANSWER_S_MAX) + 2):
        for other in {1, *scenario.others}:
            scenario.stage.announce(other)
        wait(scenario, 1.0)
    assert scenario.stage.replica.scheduler.candidates.is_offer_known
    scenario.stage.deliver_events(scenario.submission, scenario.pen.join(20))
    assert not scenario.stage.replica.scheduler.candidates.is_offer_known
