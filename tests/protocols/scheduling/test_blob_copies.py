"""Tests that another machine keeps a copy of the blobs that one machine made."""

from dataclasses import replace

from coterie_protocols.clock.ops import Artifact, Cache
from coterie_protocols.effects import FetchBlobs
from coterie_protocols.encoding import blob_cid_from_digest
from protocols.building import Pen, claim, done, run_of, submit
from protocols.stage import Stage, of

ARTIFACT, CACHE, LOG = (blob_cid_from_digest(bytes([number]) * 32) for number in range(3))


def keepers(submitter: int, present: tuple[int, ...]) -> dict[str, set[int]]:
    """Finds the peers that ask for copies of blobs of peer 2, those in `present` being in reach of each other."""
    pen = Pen()
    for peer in (2, 3, 4, 5):
        pen.join(peer)
    run = run_of(pen.write(submitter, submit()))
    at = pen.write(2, claim(run))
    before = list(pen.events)
    result = replace(
        done(run, at),
        log=LOG,
        artifacts=(Artifact("a", ARTIFACT, 1),),
        caches=(Cache("k", "v", "", CACHE, 1),),
    )
    ended = pen.write(2, result)
    asked: dict[str, set[int]] = {LOG: set(), ARTIFACT: set(), CACHE: set()}
    for peer in present:
        stage = Stage(pen, peer, known=before)
        stage.connect(*(other for other in (2, *present) if other != peer))
        for effect in of(stage.learn(ended, by=2), FetchBlobs):
            for blob in effect.blobs:
                asked[blob].add(peer)
    return asked


def test_who_submitted_keeps_what_was_made() -> None:
    asked = keepers(submitter=1, present=(1, 3, 4, 5))
    assert (asked[LOG], asked[ARTIFACT]) == ({1}, {1})
    assert len(asked[CACHE]) == 1


def test_in_its_absence_or_if_it_was_the_maker_one_other_does() -> None:
    for submitter, present in ((1, (3, 4, 5)), (2, (1, 3, 4, 5))):
        asked = keepers(submitter, present)
        assert len(asked[ARTIFACT]) == 1
        assert asked[LOG] == asked[ARTIFACT] == asked[CACHE]
