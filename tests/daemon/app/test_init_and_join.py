"""Tests creating and joining a coterie, and the errors of both."""

import random
import secrets
import stat
from dataclasses import replace
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import (
    IDENTITY_FILE,
    MEMBERSHIP_FILE,
    MembershipRecord,
    init_coterie,
    init_coterie_with_recovery_key,
    join,
    read_membership,
    read_token,
)
from coterie.app.peer_settings import MachineProfile
from coterie.node.network.identity_file import load_identity
from coterie.settings.settings import Settings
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


def load_membership(data_dir: Path) -> MembershipRecord:
    return read_membership(data_dir, load_identity(data_dir / IDENTITY_FILE))


def make_long_token(
    data_dir: Path, membership: MembershipRecord, roles: tuple[Role, ...] = ("work",), expires_ms: int | None = None
) -> LongToken:
    """Return an invitation issued by the peer that owns `data_dir`."""
    invite = SigningKey(secrets.token_bytes(32))
    certificate = issue_certificate(
        load_identity(data_dir / IDENTITY_FILE),
        coterie=membership.coterie,
        invite=invite.peer_id,
        roles=roles,
        labels=("gpu",),
        expires_ms=unix_ms() + DAY_MS if expires_ms is None else expires_ms,
        uses=2,
    )
    return LongToken(membership.events, certificate, invite.seed, ADDRESSES)


@pytest.fixture
def office(tmp_path: Path) -> MembershipRecord:
    return init_coterie(tmp_path / "founder", "office")


@pytest.fixture
def token(tmp_path: Path, office: MembershipRecord) -> LongToken:
    return make_long_token(tmp_path / "founder", office)


def assert_join_fails(tmp_path: Path, token: LongToken | str, mention: str) -> UserError:
    """Assert that joining fails without leaving a membership record behind, and return the error."""
    text = token if isinstance(token, str) else token_to_text(token)
    with pytest.raises(UserError, match=mention) as caught:
        join(tmp_path / "new", text, "new", (), 1)
    assert caught.value.hint
    assert not (tmp_path / "new" / MEMBERSHIP_FILE).exists()
    return caught.value


def test_founder_has_all_roles(tmp_path: Path, office: MembershipRecord) -> None:
    assert office.coterie_name == "office"
    assert frozenset[str](office.roles) == ROLES
    assert load_membership(tmp_path / "founder") == office
    for name in (MEMBERSHIP_FILE, IDENTITY_FILE):
        assert stat.S_IMODE((tmp_path / "founder" / name).stat().st_mode) == 0o600


def test_a_directory_belongs_to_one_coterie(tmp_path: Path, office: MembershipRecord, token: LongToken) -> None:
    before = (tmp_path / "founder" / MEMBERSHIP_FILE).read_bytes()
    with pytest.raises(UserError, match="already belongs to a coterie"):
        init_coterie(tmp_path / "founder", "other")
    with pytest.raises(UserError, match="already belongs to office"):
        join(tmp_path / "founder", token_to_text(token), None, (), 1)
    foreign = init_coterie(tmp_path / "foreign", "foreign")
    with pytest.raises(UserError, match="already belongs to a coterie"):
        join(tmp_path / "founder", token_to_text(make_long_token(tmp_path / "foreign", foreign)), None, (), 1)
    assert (tmp_path / "founder" / MEMBERSHIP_FILE).read_bytes() == before


def test_store_without_a_membership_record_is_not_reinitialized(tmp_path: Path, office: MembershipRecord) -> None:
    """The same key would fork the history that is in the store."""
    (tmp_path / "founder" / MEMBERSHIP_FILE).unlink()
    (tmp_path / "founder" / "coterie.db").write_bytes(b"")
    with pytest.raises(UserError, match=r"founding\.cbor is missing"):
        init_coterie(tmp_path / "founder", "office")


def test_new_peer_offers_the_labels_of_its_invitation(tmp_path: Path, token: LongToken) -> None:
    joined = join(tmp_path / "new", token_to_text(token), "workshop", ("fast",), 3)
    assert MachineProfile(joined, None, (), None).list_labels(Settings()) >= {"fast", "gpu"}


def test_too_many_labels_in_total_are_reported(office: MembershipRecord) -> None:
    with capture_logs() as logs:
        MachineProfile(office, None, tuple(f"l{number}" for number in range(30)), None).list_labels(Settings())
    assert "more than 32 labels" in logs[0]["event"]


def test_new_peer_joins(tmp_path: Path, office: MembershipRecord, token: LongToken) -> None:
    joined = join(tmp_path / "new", token_to_text(token), "workshop", ("fast",), 3)
    assert load_membership(tmp_path / "new") == joined
    assert (joined.coterie, joined.coterie_name, joined.roles) == (office.coterie, "office", ("work",))
    assert (joined.name, joined.labels, joined.slots) == ("workshop", ("fast",), 3)
    assert joined.contacts == {office.peer: ADDRESSES}
    clock = MerkleClock(office.coterie)
    assert all(clock.insert(event) for event in joined.events)


def test_a_second_admin_invites_a_third(tmp_path: Path, office: MembershipRecord) -> None:
    token = make_long_token(tmp_path / "founder", office, ("admin", "work"))
    second = join(tmp_path / "second", token_to_text(token), "second", (), 1)
    third = join(tmp_path / "third", token_to_text(make_long_token(tmp_path / "second", second)), "third", (), 1)
    assert third.contacts == {second.peer: ADDRESSES}
    assert third.coterie == office.coterie
    assert len(third.events) == 3


def test_rejects_an_invitation_from_a_non_admin(tmp_path: Path, office: MembershipRecord) -> None:
    token = make_long_token(tmp_path / "founder", office, ("submit", "work"))
    second = join(tmp_path / "second", token_to_text(token), "second", (), 1)
    assert_join_fails(tmp_path, make_long_token(tmp_path / "second", second), "invalid invitation")


def test_rejects_an_expired_invitation(tmp_path: Path, office: MembershipRecord) -> None:
    error = assert_join_fails(
        tmp_path, make_long_token(tmp_path / "founder", office, expires_ms=unix_ms() - 1), "expired"
    )
    assert "clock" in error.hint  # a new invitation would not help a machine whose clock is two days ahead


def test_rejects_a_certificate_of_another_coterie(tmp_path: Path, token: LongToken) -> None:
    foreign = init_coterie(tmp_path / "foreign", "foreign")
    other = make_long_token(tmp_path / "foreign", foreign)
    assert_join_fails(
        tmp_path, replace(token, certificate=other.certificate, invite_seed=other.invite_seed), "incomplete"
    )
    assert_join_fails(tmp_path, replace(token, events=foreign.events), "incomplete")


def test_rejects_an_invitation_with_the_wrong_key(tmp_path: Path, token: LongToken) -> None:
    assert_join_fails(tmp_path, replace(token, invite_seed=bytes(31) + b"\1"), "invalid invitation")


def test_rejects_a_modified_certificate(tmp_path: Path, token: LongToken) -> None:
    certificate = replace(token.certificate, roles=("admin", "submit", "work"))
    assert_join_fails(tmp_path, replace(token, certificate=certificate), "invalid invitation")


@pytest.mark.parametrize(
    "text", ["", "hello", "coterie1.", "coterie1.AAAA", "coterie1.!!!", "coterie1." + "A" * 300_000]
)
def test_rejects_a_malformed_token(tmp_path: Path, text: str) -> None:
    assert_join_fails(tmp_path, text, "invalid invitation")
    assert not (tmp_path / "new").exists()


def test_the_hint_for_a_truncated_token_does_not_require_an_admin() -> None:
    with pytest.raises(UserError) as raised:
        read_token("coterie1.AAAA")
    assert "recovery key" in raised.value.hint


def test_rejects_a_truncated_token(tmp_path: Path, token: LongToken) -> None:
    text = token_to_text(token)
    for length in range(0, len(text), 37):
        error = assert_join_fails(tmp_path, text[:length], "invitation")
        assert "CBOR" not in error.message


def test_rejects_a_token_with_a_changed_character(tmp_path: Path, token: LongToken) -> None:
    text, rng = token_to_text(token), random.Random(1)
    for index in rng.sample(range(9, len(text) - 1), 60):
        letter = "A" if text[index] != "A" else "B"
        changed = text[:index] + letter + text[index + 1 :]
        if parse_without_addresses(changed) != replace(token, addresses=()):
            assert_join_fails(tmp_path, changed, "invitation")


def parse_without_addresses(text: str) -> LongToken | None:
    """Parse a token and drop its addresses, which are unauthenticated hints. Return None if it is malformed."""
    try:
        return replace(token_from_text_untrusted(text), addresses=())
    except Exception:  # noqa: BLE001 - `join` must reject it
        return None


def test_accepts_line_breaks_in_a_pasted_token(tmp_path: Path, token: LongToken) -> None:
    text = token_to_text(token)
    wrapped = "\n".join(text[offset : offset + 70] for offset in range(0, len(text), 70))
    assert join(tmp_path / "new", f"  {wrapped} \n", "new", (), 1).coterie_name == "office"


@pytest.mark.parametrize("name", ["x" * 65, "\ud800"])
def test_rejects_a_name_that_peers_could_not_decode(tmp_path: Path, token: LongToken, name: str) -> None:
    with pytest.raises(UserError):
        init_coterie(tmp_path / "other", name)
    with pytest.raises(UserError):
        join(tmp_path / "new", token_to_text(token), name, (), 1)
    assert not (tmp_path / "other" / MEMBERSHIP_FILE).exists()
    assert not (tmp_path / "new" / MEMBERSHIP_FILE).exists()


def test_rejects_labels_that_peers_could_not_decode(tmp_path: Path, token: LongToken) -> None:
    for labels in (("x" * 300,), tuple(f"l{number}" for number in range(40))):
        with pytest.raises(UserError):
            join(tmp_path / "new", token_to_text(token), "new", labels, 1)


# Short tokens: a member must still admit the joining peer.


def make_short_token(data_dir: Path, membership: MembershipRecord, expires_ms: int | None = None) -> str:
    """Return a short token issued by the founder that owns `data_dir`."""
    secret = secrets.token_bytes(SECRET_BYTES)
    certificate = issue_certificate(
        load_identity(data_dir / IDENTITY_FILE),
        coterie=membership.coterie,
        invite=derive_invite_key(secret).peer_id,
        roles=("observe",),
        labels=(),
        expires_ms=(unix_ms() // 1000 + 60) * 1000 if expires_ms is None else expires_ms,
        uses=1,
    )
    contacts = (MemberContact(membership.peer, ADDRESSES[0]),)
    return invitation_to_text(Invitation(certificate, secret, IssuerEntry(membership.coterie, 1), "office", contacts))


def test_invited_peer_has_only_its_own_join_event(tmp_path: Path, office: MembershipRecord) -> None:
    invited = join(tmp_path / "new", make_short_token(tmp_path / "founder", office), "workshop", ("fast",), 3)
    assert load_membership(tmp_path / "new") == invited
    assert (invited.coterie, invited.coterie_name, invited.roles) == (office.coterie, "office", ("observe",))
    assert (invited.is_admitted, len(invited.events)) == (False, 1)
    assert invited.contacts == {office.peer: ADDRESSES}
    clock = MerkleClock(office.coterie)
    assert clock.insert(office.events[0])
    assert clock.insert(invited.events[0])


def test_unadmitted_peer_can_use_another_token_with_a_new_key(tmp_path: Path, office: MembershipRecord) -> None:
    first = make_short_token(tmp_path / "founder", office)
    invited = join(tmp_path / "new", first, "new", (), 1)
    with pytest.raises(UserError, match="has already accepted this invitation") as caught:
        join(tmp_path / "new", first, "new", (), 1)
    assert "coterie up" in caught.value.hint
    again = join(tmp_path / "new", make_short_token(tmp_path / "founder", office), "new", (), 1)
    assert again.peer != invited.peer  # members may already hold the first key's join event
    assert load_membership(tmp_path / "new") == again
    assert init_coterie(tmp_path / "new", "home").is_admitted


def test_another_token_is_rejected_while_the_daemon_runs(tmp_path: Path, office: MembershipRecord) -> None:
    invited = join(tmp_path / "new", make_short_token(tmp_path / "founder", office), "new", (), 1)
    with instance_lock(tmp_path / "new"), pytest.raises(UserError, match="another daemon is using"):
        join(tmp_path / "new", make_short_token(tmp_path / "founder", office), "new", (), 1)
    assert load_membership(tmp_path / "new") == invited


def test_invalid_short_tokens_leave_nothing_behind(tmp_path: Path, office: MembershipRecord) -> None:
    assert_join_fails(
        tmp_path, make_short_token(tmp_path / "founder", office, expires_ms=1_000), "expired at 1970-01-01"
    )
    assert_join_fails(
        tmp_path, make_short_token(tmp_path / "founder", office)[:-3], "the token is incomplete or mistyped"
    )
    assert_join_fails(tmp_path, "ghp_0123456789abcdef", "a token starts with coterie2")


# Reading the membership record at startup.


def test_reports_an_empty_directory(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="does not belong to a coterie") as caught:
        read_membership(tmp_path, SigningKey(bytes(32)))
    assert "coterie init" in caught.value.hint


def test_rejects_the_membership_record_of_another_key(tmp_path: Path, office: MembershipRecord) -> None:
    with pytest.raises(UserError, match=IDENTITY_FILE):
        read_membership(tmp_path / "founder", SigningKey(b"\1" * 32))


def test_reports_a_corrupt_membership_record(tmp_path: Path, office: MembershipRecord) -> None:
    path, rng = tmp_path / "founder" / MEMBERSHIP_FILE, random.Random(2)
    original = path.read_bytes()
    damaged = [original[:length] for length in range(0, len(original), 11)]
    for _ in range(300):
        changed = bytearray(original)
        changed[rng.randrange(len(original))] ^= 1 << rng.randrange(8)
        damaged.append(bytes(changed))
    rejected = accepted = 0
    for content in damaged:
        path.write_bytes(content)
        try:
            load_membership(tmp_path / "founder")
        except UserError as error:
            rejected += str(path) in error.message and bool(error.hint)
        else:  # the flipped bit is in an unauthenticated field: a name, label or address
            accepted += 1
    assert rejected + accepted == len(damaged)
    assert rejected > 300


@pytest.mark.parametrize("events", [[], [1], ["text"], [None], [b""], [[b""]], {}, 7])
def test_reports_a_membership_record_with_malformed_events(
    tmp_path: Path, office: MembershipRecord, events: Value
) -> None:
    path = tmp_path / "founder" / MEMBERSHIP_FILE
    value = decode_value_untrusted(path.read_bytes(), 65536)
    assert isinstance(value, dict)
    path.write_bytes(encode({**value, "events": events}))
    with pytest.raises(UserError, match="is corrupt"):
        load_membership(tmp_path / "founder")


def test_reports_an_unreadable_membership_record(tmp_path: Path, office: MembershipRecord) -> None:
    path = tmp_path / "founder" / MEMBERSHIP_FILE
    path.unlink()
    path.mkdir()
    with pytest.raises(UserError, match="cannot read"):
        load_membership(tmp_path / "founder")


def test_rejects_a_key_that_others_can_read(tmp_path: Path, office: MembershipRecord, token: LongToken) -> None:
    (tmp_path / "new").mkdir()
    (tmp_path / "founder" / IDENTITY_FILE).rename(tmp_path / "new" / IDENTITY_FILE)
    (tmp_path / "new" / IDENTITY_FILE).chmod(0o644)
    error = assert_join_fails(tmp_path, token, "accessible to other users")
    assert "chmod 600" in error.hint


def test_replacement_machine_inherits_the_name(tmp_path: Path) -> None:
    _, token = init_coterie_with_recovery_key(tmp_path / "founder", "office")
    named = invitation_to_text(replace(invitation_from_text_untrusted(token), peer_name="laptop"))
    assert join(tmp_path / "new", named, None, (), 1).name == "laptop"
    assert join(tmp_path / "other", named, "desk", (), 1).name == "desk"


def test_invitation_group_key_is_stored_until_a_member_responds(tmp_path: Path) -> None:
    _, token = init_coterie_with_recovery_key(tmp_path / "founder", "office")
    invitation = replace(invitation_from_text_untrusted(token), group_secret=bytes(range(16)))
    joined = join(tmp_path / "new", invitation_to_text(invitation), "new", (), 1)
    assert load_membership(tmp_path / "new") == joined
    assert joined.group_secret == invitation.group_secret
