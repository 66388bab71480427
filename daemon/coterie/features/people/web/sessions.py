"""Sessions of people. A session is a member's signed statement about a person, so members share no key and no table.

It is valid while its signer may vouch for people, and until the person signs out, which is recorded in the clock.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from coterie.cluster.runs.links import sign_token, verify_token
from coterie.node.interface import Node
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import NotAllowed
from coterie_protocols.identity import SigningKey
from coterie_protocols.scheduling.notes import SIGN_OUTS_TOPIC_PREFIX

SESSION_S: Final = 7 * 24 * 3600
_SIGNATURE_CONTEXT: Final = "coterie session"


@dataclass(frozen=True, slots=True)
class PersonSessions:
    """Issues and verifies the sessions of the site at `url`, for the people of the forge `host`."""

    node: Node
    key: SigningKey
    url: str
    host: str
    now_ms: Callable[[], int]

    def may_issue(self) -> bool:
        return self.node.members.may_vouch(self.node.me)

    def issue(self, person: Person) -> str:
        """Return the value of a session's cookie. Raise NotAllowed if this member may not vouch."""
        if not self.may_issue():
            raise NotAllowed("this machine may not vouch for people", "ask an admin to give it the role `vouch`")
        expires_ms = self.now_ms() + SESSION_S * 1000
        claims = f"{person.id}.{person.login.encode().hex()}.{self._count_sign_outs(person.id)}.{expires_ms}"
        return f"{claims}.{sign_token(self.key, self._build_message(claims))}"

    def verify(self, cookie: str) -> Person | None:
        """Return the person of a valid session, or None."""
        members = self.node.members
        claims, _, token = cookie.rpartition(".")
        if not verify_token(filter(members.may_vouch, members), self._build_message(claims), token):
            return None
        id_, login, sign_outs, expires_ms = claims.split(".")
        if int(expires_ms) <= self.now_ms() or int(sign_outs) < self._count_sign_outs(id_):
            return None
        return Person(self.host, id_, bytes.fromhex(login).decode())

    async def revoke(self, cookie: str) -> None:
        """End this valid session, and all earlier ones of its person, on every member. May raise UserError."""
        id_, _, sign_outs, *_ = cookie.split(".")
        await self.node.write_notes(self._build_topic(id_), {self.node.me: str(int(sign_outs) + 1)})

    def _count_sign_outs(self, person_id: str) -> int:
        notes = self.node.coterie.get_notes(self._build_topic(person_id)).values()
        return max((int(note.text) for note in notes if note.text.isdecimal()), default=0)

    def _build_topic(self, person_id: str) -> str:
        return f"{SIGN_OUTS_TOPIC_PREFIX}{self.host}/{person_id}"

    def _build_message(self, claims: str) -> bytes:
        return json.dumps([_SIGNATURE_CONTEXT, self.node.coterie.id, self.url, self.host, claims]).encode()
