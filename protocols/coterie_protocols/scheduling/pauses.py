"""The notes in which each member lists the jobs that are paused on it. They only inform users, and grant nothing."""

import json
from collections.abc import Mapping
from dataclasses import astuple, dataclass, replace
from typing import Final, cast

from coterie_protocols.clock.event import Header
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.notes import NoteValue

NOTE_CHARS_MAX: Final = 256
CLAIM_CHARS: Final = 12
_EXPIRES_MS_MAX: Final = 253402300799999
"""The end of the year 9999."""


@dataclass(frozen=True, slots=True)
class PauseNote:
    """One pause of a job. `claim` is the end of the CID of its task's claim. `job` and `step` may be truncated."""

    id: str
    run: str
    claim: str
    expires_ms: int
    job: str
    step: str

    def is_for(self, claim: Header, member: PeerId) -> bool:
        """Return whether this note, which `member` wrote, is about that member's claim with the given header."""
        return claim.author == member and claim.cid[-CLAIM_CHARS:] == self.claim


def format_pause_key(slot: int, member: PeerId) -> str:
    """Return the key of a note. A member reuses its slots, so that the number of keys stays small."""
    return f"{slot}/{member}"


def encode_pause(pause: PauseNote) -> str:
    """Return the text of a note. The longer of the two names is truncated until the text fits."""
    job, step = pause.job[:NOTE_CHARS_MAX], pause.step[:NOTE_CHARS_MAX]
    while True:
        text = json.dumps(astuple(replace(pause, job=job, step=step)), ensure_ascii=False, separators=(",", ":"))
        if len(text) <= NOTE_CHARS_MAX:
            return text.encode(errors="replace").decode()
        job, step = (job[:-1], step) if len(job) > len(step) else (job, step[:-1])


def read_pauses(notes: Mapping[str, NoteValue]) -> list[tuple[PeerId, PauseNote]]:
    """Return each valid pause with its member, the first to expire first.

    A member that crashed leaves its notes behind, so a pause counts only while its member holds the claim.
    """
    pauses: list[tuple[PeerId, PauseNote]] = []
    for key, note in notes.items():
        try:
            value = cast("object", json.loads(note.text))
        except ValueError:
            continue
        match value:
            case [str(id), str(run), str(claim), int(expires_ms), str(job), str(step)] if (
                0 <= expires_ms <= _EXPIRES_MS_MAX
            ):
                pauses.append((PeerId(key.rpartition("/")[2]), PauseNote(id, run, claim, expires_ms, job, step)))
            case _:
                continue
    return sorted(pauses, key=lambda entry: (entry[1].expires_ms, entry[1].id))
