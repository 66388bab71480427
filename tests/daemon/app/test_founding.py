"""Tests how a data directory comes to belong to a coterie, and every way in which that is refused."""

import random
import secrets
import stat
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import (
    IDENTITY_FILE,
    MEMBERSHIP_FILE,
    MembershipRecord,
    init_coterie,
    init_coterie_with_recovery_key,
    join,
    read_membership,
)
from coterie.network.identity_file import load_identity
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.genesis_and_join import (
    LongToken,
    issue_certificate,
    token_from_text_untrusted,
    token_to_text,
)
from coterie_protocols.clock.ops import ROLES, Role
from coterie_protocols.encoding import Value, decode_value_untrusted, encode
from coterie_protocols.errors import UserError
from coterie_protocols.identity import SigningKey
from coterie_protocols.membership.invitation import (
    SECRET_BYTES,
    Invitation,
    IssuerEntry,
    MemberContact,
    derive_invite_key,
    invitation_from_text_untrusted,
    invitation_to_text,
)
from coterie_protocols.merkle_clock import MerkleClock

DAY_MS = 24 * 3600 * 1000
ADDRESSES = ("/ip4/127.0.0.1/tcp/4001",)


def read(data_dir: Path) -> MembershipRecord:
    return read_membership(data_dir, load_identity(data_dir / IDENTITY_FILE))


def token_of(
    data_dir: Path, founding: MembershipRecord, roles: tuple[Role, ...] = ("work",), expires_ms: int | None = None
) -> LongToken:
    """An invitation by the peer whose directory that is."""
    invite = SigningKey(secrets.token_bytes(32))
    certificate = issue_certificate(
        load_identity(data_dir / IDENTITY_FILE),
        coterie=founding.coterie,
        invite=invite.peer_id,
        roles=roles,
        labels=("gpu",),
        expires_ms=unix_ms() + DAY_MS if expires_ms is None else expires_ms,
        uses=2,
    )
    return LongToken(founding.events, certificate, invite.seed, ADDRESSES)


@pytest.fixture
def office(tmp_path: Path) -> MembershipRecord:
    return init_coterie(tmp_path / "founder", "office")


@pytest.fixture
def token(tmp_path: Path, office: MembershipRecord) -> LongToken:
    return token_of(tmp_path / "founder", office)


def refused(tmp_path: Path, token: LongToken | str, mention: str) -> UserError:
    """The error of a join that must fail, and leave nothing that keeps the next one from succeeding."""
    text = token if isinstance(token, str) else token_to_text(token)
    with pytest.raises(UserError, match=mention) as caught:
        join(tmp_path / "new", text, "new", (), 1)
    assert caught.value.hint
    assert not (tmp_path / "new" / MEMBERSHIP_FILE).exists()
    return caught.value


def test_the_founder_is_everything(tmp_path: Path, office: MembershipRecord) -> None:
    assert office.coterie_name == "office"
    assert frozenset[str](office.roles) == ROLES
    assert read(tmp_path / "founder") == office
    for name in (MEMBERSHIP_FILE, IDENTITY_FILE):
        assert stat.S_IMODE((tmp_path / "founder" / name).stat().st_mode) == 0o600


def test_a_directory_belongs_to_one_coterie(tmp_path: Path, office: MembershipRecord, token: LongToken) -> None:
    before = (tmp_path / "founder" / MEMBERSHIP_FILE).read_bytes()
    with pytest.raises(UserError, match="belongs to a coterie already"):
        init_coterie(tmp_path / "founder", "other")
    with pytest.raises(UserError, match="belongs to office already"):
        join(tmp_path / "founder", token_to_text(token), None, (), 1)
    foreign = init_coterie(tmp_path / "foreign", "foreign")
    with pytest.raises(UserError, match="belongs to a coterie already"):
        join(tmp_path / "founder", token_to_text(token_of(tmp_path / "foreign", foreign)), None, (), 1)
    assert (tmp_path / "founder" / MEMBERSHIP_FILE).read_bytes() == before


def test_a_store_without_its_founding_is_not_founded_again(tmp_path: Path, office: MembershipRecord) -> None:
    """The same key would write a second history beside the one in the store."""
    (tmp_path / "founder" / MEMBERSHIP_FILE).unlink()
    (tmp_path / "founder" / "coterie.db").write_bytes(b"")
    with pytest.raises(UserError, match="belongs to a coterie already"):
        init_coterie(tmp_path / "founder", "office")


def test_a_newcomer_enters(tmp_path: Path, office: MembershipRecord, token: LongToken) -> None:
    joined = join(tmp_path / "new", token_to_text(token), "workshop", ("fast",), 3)
    assert read(tmp_path / "new") == joined
    assert (joined.coterie, joined.coterie_name, joined.roles) == (office.coterie, "office", ("work",))
    assert (joined.name, joined.labels, joined.slots) == ("workshop", ("fast",), 3)
    assert joined.contacts == {office.peer: ADDRESSES}
    clock = MerkleClock(office.coterie)
    assert all(clock.insert(event) for event in joined.events)


def test_a_second_admin_invites_a_third(tmp_path: Path, office: MembershipRecord) -> None:
    token = token_of(tmp_path / "founder", office, ("admin", "work"))
    second = join(tmp_path / "second", token_to_text(token), "second", (), 1)
    third = join(tmp_path / "third", token_to_text(token_of(tmp_path / "second", second)), "third", (), 1)
    assert third.contacts == {second.peer: ADDRESSES}
    assert third.coterie == office.coterie
    assert len(third.events) == 3


def test_the_invitation_of_one_who_is_no_admin_is_refused(tmp_path: Path, office: MembershipRecord) -> None:
    token = token_of(tmp_path / "founder", office, ("submit", "work"))
    second = join(tmp_path / "second", token_to_text(token), "second", (), 1)
    refused(tmp_path, token_of(tmp_path / "second", second), "not valid")


def test_an_expired_invitation_is_refused(tmp_path: Path, office: MembershipRecord) -> None:
    told = refused(tmp_path, token_of(tmp_path / "founder", office, expires_ms=unix_ms() - 1), "expired")
    assert "clock" in told.hint  # who is two days ahead would ask for new ones in vain


def test_an_invitation_with_a_certificate_of_another_coterie_is_refused(tmp_path: Path, token: LongToken) -> None:
    foreign = init_coterie(tmp_path / "foreign", "foreign")
    other = token_of(tmp_path / "foreign", foreign)
    refused(tmp_path, replace(token, certificate=other.certificate, invite_seed=other.invite_seed), "incomplete")
    refused(tmp_path, replace(token, events=foreign.events), "incomplete")


def test_an_invitation_with_the_wrong_key_is_refused(tmp_path: Path, token: LongToken) -> None:
    refused(tmp_path, replace(token, invite_seed=bytes(31) + b"\1"), "not valid")


def test_a_changed_certificate_is_refused(tmp_path: Path, token: LongToken) -> None:
    certificate = replace(token.certificate, roles=("admin", "submit", "work"))
    refused(tmp_path, replace(token, certificate=certificate), "not valid")


@pytest.mark.parametrize(
    "text", ["", "hello", "coterie1.", "coterie1.AAAA", "coterie1.!!!", "coterie1." + "A" * 300_000]
)
def test_what_is_no_invitation_is_refused(tmp_path: Path, text: str) -> None:
    refused(tmp_path, text, "can't be used")
    assert not (tmp_path / "new").exists()


def test_a_cut_invitation_is_refused(tmp_path: Path, token: LongToken) -> None:
    text = token_to_text(token)
    for length in range(0, len(text), 37):
        told = refused(tmp_path, text[:length], "invitation")
        assert "CBOR" not in told.message


def test_an_invitation_with_a_changed_letter_is_refused(tmp_path: Path, token: LongToken) -> None:
    text, chance = token_to_text(token), random.Random(1)
    for place in chance.sample(range(9, len(text) - 1), 60):
        letter = "A" if text[place] != "A" else "B"
        changed = text[:place] + letter + text[place + 1 :]
        if token_or_none(changed) != replace(token, addresses=()):
            refused(tmp_path, changed, "invitation")


def token_or_none(text: str) -> LongToken | None:
    """The token without its addresses, which nothing protects: they only say where to knock."""
    try:
        return replace(token_from_text_untrusted(text), addresses=())
    except Exception:  # noqa: BLE001 - it is for `join` to refuse it
        return None


def test_line_breaks_in_a_pasted_invitation_do_no_harm(tmp_path: Path, token: LongToken) -> None:
    text = token_to_text(token)
    wrapped = "\n".join(text[at : at + 70] for at in range(0, len(text), 70))
    assert join(tmp_path / "new", f"  {wrapped} \n", "new", (), 1).coterie_name == "office"


@pytest.mark.parametrize("name", ["x" * 65, "\ud800"])
def test_a_name_that_others_could_not_read_is_refused(tmp_path: Path, token: LongToken, name: str) -> None:
    with pytest.raises(UserError):
        init_coterie(tmp_path / "other", name)
    with pytest.raises(UserError):
        join(tmp_path / "new", token_to_text(token), name, (), 1)
    assert not (tmp_path / "other" / MEMBERSHIP_FILE).exists()
    assert not (tmp_path / "new" / MEMBERSHIP_FILE).exists()


def test_labels_that_others_could_not_read_are_refused(tmp_path: Path, token: LongToken) -> None:
    for labels in (("x" * 300,), tuple(f"l{number}" for number in range(40))):
        with pytest.raises(UserError):
            join(tmp_path / "new", token_to_text(token), "new", labels, 1)


# -- short tokens: a member must still let the newcomer in -------------------------------------------------------------


def short_token(data_dir: Path, founding: MembershipRecord, expires_ms: int | None = None) -> str:
    """An invitation by the founder whose directory that is."""
    secret = secrets.token_bytes(SECRET_BYTES)
    certificate = issue_certificate(
        load_identity(data_dir / IDENTITY_FILE),
        coterie=founding.coterie,
        invite=derive_invite_key(secret).peer_id,
        roles=("observe",),
        labels=(),
        expires_ms=(unix_ms() // 1000 + 60) * 1000 if expires_ms is None else expires_ms,
        uses=1,
    )
    contacts = (MemberContact(founding.peer, ADDRESSES[0]),)
    return invitation_to_text(Invitation(certificate, secret, IssuerEntry(founding.coterie, 1), "office", contacts))


def test_who_is_invited_knows_its_own_entry_alone(tmp_path: Path, office: MembershipRecord) -> None:
    invited = join(tmp_path / "new", short_token(tmp_path / "founder", office), "workshop", ("fast",), 3)
    assert read(tmp_path / "new") == invited
    assert (invited.coterie, invited.coterie_name, invited.roles) == (office.coterie, "office", ("observe",))
    assert (invited.is_admitted, len(invited.events)) == (False, 1)
    assert invited.contacts == {office.peer: ADDRESSES}
    clock = MerkleClock(office.coterie)
    assert clock.insert(office.events[0])
    assert clock.insert(invited.events[0])


def test_who_was_not_let_in_yet_may_try_another_token_as_another_peer(tmp_path: Path, office: MembershipRecord) -> None:
    first = short_token(tmp_path / "founder", office)
    invited = join(tmp_path / "new", first, "new", (), 1)
    with pytest.raises(UserError, match="has this invitation already") as caught:
        join(tmp_path / "new", first, "new", (), 1)
    assert "coterie up" in caught.value.hint
    again = join(tmp_path / "new", short_token(tmp_path / "founder", office), "new", (), 1)
    assert again.peer != invited.peer  # members may hold an entry of the first, and one key has one history
    assert read(tmp_path / "new") == again
    assert init_coterie(tmp_path / "new", "home").is_admitted


def test_another_token_waits_until_the_daemon_has_stopped(tmp_path: Path, office: MembershipRecord) -> None:
    invited = join(tmp_path / "new", short_token(tmp_path / "founder", office), "new", (), 1)
    with instance_lock(tmp_path / "new"), pytest.raises(UserError, match="another daemon uses"):
        join(tmp_path / "new", short_token(tmp_path / "founder", office), "new", (), 1)
    assert read(tmp_path / "new") == invited


def test_short_tokens_that_are_no_good_leave_nothing(tmp_path: Path, office: MembershipRecord) -> None:
    refused(tmp_path, short_token(tmp_path / "founder", office, expires_ms=1_000), "has expired, at 1970-01-01")
    refused(tmp_path, short_token(tmp_path / "founder", office)[:-3], "a part of the token is missing")
    refused(tmp_path, "ghp_0123456789abcdef", "a token begins with coterie2")


# -- what is read at every start ------------------------------------------------------------------------------------


def test_an_empty_directory_is_told(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="belongs to no coterie") as caught:
        read_membership(tmp_path, SigningKey(bytes(32)))
    assert "coterie init" in caught.value.hint


def test_the_founding_of_another_key_is_refused(tmp_path: Path, office: MembershipRecord) -> None:
    with pytest.raises(UserError, match=IDENTITY_FILE):
        read_membership(tmp_path / "founder", SigningKey(b"\1" * 32))


def test_a_damaged_founding_is_told(tmp_path: Path, office: MembershipRecord) -> None:
    path, chance = tmp_path / "founder" / MEMBERSHIP_FILE, random.Random(2)
    sound = path.read_bytes()
    damaged = [sound[:length] for length in range(0, len(sound), 11)]
    for _ in range(300):
        changed = bytearray(sound)
        changed[chance.randrange(len(sound))] ^= 1 << chance.randrange(8)
        damaged.append(bytes(changed))
    refusals = sound_after_all = 0
    for content in damaged:
        path.write_bytes(content)
        try:
            read(tmp_path / "founder")
        except UserError as error:
            refusals += str(path) in error.message and bool(error.hint)
        else:  # a bit of what nothing protects: a name, a label, an address
            sound_after_all += 1
    assert refusals + sound_after_all == len(damaged)
    assert refusals > 300


@pytest.mark.parametrize("events", [[], [1], ["text"], [None], [b""], [[b""]], {}, 7])
def test_a_founding_with_strange_events_is_told(tmp_path: Path, office: MembershipRecord, events: Value) -> None:
    path = tmp_path / "founder" / MEMBERSHIP_FILE
    value = decode_value_untrusted(path.read_bytes(), 65536)
    assert isinstance(value, dict)
    path.write_bytes(encode({**value, "events": events}))
    with pytest.raises(UserError, match="is damaged"):
        read(tmp_path / "founder")


def test_a_founding_that_cannot_be_read_is_told(tmp_path: Path, office: MembershipRecord) -> None:
    path = tmp_path / "founder" / MEMBERSHIP_FILE
    path.unlink()
    path.mkdir()
    with pytest.raises(UserError, match="can't be read"):
        read(tmp_path / "founder")


def test_a_key_that_others_can_read_is_refused(tmp_path: Path, office: MembershipRecord, token: LongToken) -> None:
    (tmp_path / "new").mkdir()
    (tmp_path / "founder" / IDENTITY_FILE).rename(tmp_path / "new" / IDENTITY_FILE)
    (tmp_path / "new" / IDENTITY_FILE).chmod(0o644)
    error = refused(tmp_path, token, "read by other users")
    assert "chmod 600" in error.hint


def test_who_takes_the_place_of_another_machine_gets_its_name(tmp_path: Path) -> None:
    _, token = init_coterie_with_recovery_key(tmp_path / "founder", "office")
    named = invitation_to_text(replace(invitation_from_text_untrusted(token), peer_name="laptop"))
    assert join(tmp_path / "new", named, None, (), 1).name == "laptop"
    assert join(tmp_path / "other", named, "desk", (), 1).name == "desk"


def test_the_group_key_of_an_invitation_is_kept_until_a_member_answers(tmp_path: Path) -> None:
    _, token = init_coterie_with_recovery_key(tmp_path / "founder", "office")
    said = replace(invitation_from_text_untrusted(token), group_secret=bytes(range(16)))
    joined = join(tmp_path / "new", invitation_to_text(said), "new", (), 1)
    assert read(tmp_path / "new") == joined
    assert joined.group_secret == said.group_secret
