"""People: the users of a forge, on whose behalf a member writes an op. See SPEC.md section 7.6.

An op only claims to come from a person. Read that claim through `scheduling.vouching`, which checks its author.
"""

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields

if TYPE_CHECKING:  # standalone runs must not have to import the encoder
    from coterie_protocols.encoding import Value

TEAMS_MAX: Final = 16
UNKNOWN_USER: Final = "ghost"
"""The login that GitHub, Gitea and Forgejo reserve for a user whom they cannot name."""
ACCOUNT_NAME: Final = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,99}"
"""The pattern for the name of a user, an organization or a team."""
_APPROVER: Final = re.compile(
    rf"(?P<kind>user|team):(?P<host>[!-~]+)/(?P<owner>{ACCOUNT_NAME})/(?P<name>{ACCOUNT_NAME})"
)


@dataclass(frozen=True, slots=True)
class Person:
    """A user of the forge `host`. `id` is permanent, whereas `login` can pass to someone else.

    In an approval, `teams` has those of the approving teams, as `org/slug`, to which the person belongs.
    """

    host: str
    id: str
    login: str
    teams: tuple[str, ...] = ()

    def to_approver(self) -> str:
        """Return the entry for this person in a list of approvers."""
        return f"user:{self.host}/{self.id}/{self.login}"

    def matches(self, approver: str) -> bool:
        """Return whether an entry in a list of approvers names this person or one of their teams."""
        match = _APPROVER.fullmatch(approver)
        if match is None or match["host"] != self.host:
            return False
        return match["owner"] == self.id if match["kind"] == "user" else get_team(approver, self.host) in self.teams

    def is_same(self, other: object) -> bool:
        return isinstance(other, Person) and (other.host, other.id) == (self.host, self.id)


def format_team_approver(host: str, team: str) -> str:
    """Return the entry for the team `org/slug` in a list of approvers."""
    return f"team:{host}/{team.lower()}"


def get_team(approver: str, host: str) -> str:
    """Return the `org/slug` in an entry of a list of approvers, or "" unless it names a team on that host."""
    match = _APPROVER.fullmatch(approver)
    return f"{match['owner']}/{match['name']}" if match and (match["kind"], match["host"]) == ("team", host) else ""


def name_forge_approver(approver: str) -> str:
    """Return `@login` or `@org/slug` for an entry in a list of approvers, or "" if it names a member."""
    if (match := _APPROVER.fullmatch(approver)) is None:
        return ""
    return f"@{match['name']}" if match["kind"] == "user" else f"@{match['owner']}/{match['name']}"


def person_to_fields(person: Person | None) -> "dict[str, Value]":
    """Return the key that an op gets for a person."""
    if person is None:
        return {}
    teams: dict[str, Value] = {"teams": list(person.teams)} if person.teams else {}
    return {"person": {"host": person.host, "id": person.id, "login": person.login, **teams}}


def parse_person_untrusted(op: Fields) -> Person | None:
    """Return an op's person, or None if it is absent or malformed, because older peers ignore it."""
    if not op.has("person"):
        return None
    try:
        fields = Fields(op.raw("person"), "person")
        person = Person(
            fields.text("host"), fields.text("id"), fields.text("login"), fields.strings("teams", TEAMS_MAX)
        )
    except BadMessage:
        return None
    return person if person.matches(person.to_approver()) else None
