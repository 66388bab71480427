"""Tests that another machine replicates the blobs that a job produced."""

from dataclasses import replace

from coterie_protocols.clock.ops import Artifact, Cache
from coterie_protocols.effects import FetchBlobs
from coterie_protocols.encoding import blob_cid_from_digest
from protocols.builders import EventBuilder, claim, done, run_of, submit
from protocols.replica_harness import ReplicaHarness, of

ARTIFACT, CACHE, LOG = (blob_cid_from_digest(bytes([number]) * 32) for number in range(3))


def find_fetching_peers(submitter: int, present: tuple[int, ...]) -> dict[str, set[int]]:
    """Return the peers that fetch each blob of peer 2 when the peers in `present` are connected."""
    pen = EventBuilder()
    for peer in (2, 3, 4, 5):
        pen.join(peer)
    run = run_of(pen.write(submitter, submit()))
    claim_event = pen.write(2, claim(run))
    before = list(pen.events)
    result = replace(
        done(run, claim_event),
        log=LOG,
        artifacts=(Artifact("a", ARTIFACT, 1),),
        caches=(Cache("k", "v", "", CACHE, 1),),
    )
    ended = pen.write(2, result)
    fetchers: dict[str, set[int]] = {LOG: set(), ARTIFACT: set(), CACHE: set()}
    for peer in present:
        stage = ReplicaHarness(pen, peer, known=before)
        stage.connect(*(other for other in (2, *present) if other != peer))
        for effect in of(stage.sync_events(ended, by=2), FetchBlobs):
            for blob in effect.blobs:
                fetchers[blob].add(peer)
    return fetchers


def test_submitter_replicates_logs_and_artifacts() -> None:
    fetchers = find_fetching_peers(submitter=1, present=(1, 3, 4, 5))
    assert (fetchers[LOG], fetchers[ARTIFACT]) == ({1}, {1})
    assert len(fetchers[CACHE]) == 1


def test_another_peer_replicates_if_the_submitter_is_offline_or_the_worker() -> None:
    for submitter, present in ((1, (3, 4, 5)), (2, (1, 3, 4, 5))):
        fetchers = find_fetching_peers(submitter, present)
        assert len(fetchers[ARTIFACT]) == 1
        assert fetchers[LOG] == fetchers[ARTIFACT] == fetchers[CACHE]
