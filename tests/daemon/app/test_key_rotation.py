"""Tests key renewal, which gives a cloned machine its own identity."""

from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, init_coterie_with_recovery_key
from coterie.app.key_rotation import renew_key
from coterie.app.removal_marker import write_removal_notice
from coterie_protocols.clock.genesis_and_join import check_join_untrusted
from coterie_protocols.clock.ops import Join
from coterie_protocols.errors import UserError


def test_old_admin_key_admits_the_new_key(tmp_path: Path) -> None:
    old = init_coterie(tmp_path, "office")
    new = renew_key(tmp_path, "", "copy", (), 1)
    entry = new.events[-1]
    assert isinstance(entry.ops[0], Join)
    check_join_untrusted(entry.ops[0], old.coterie, new.peer, entry.header.time_ms)
    assert (entry.ops[0].certificate.issuer, new.coterie, new.roles) == (old.peer, old.coterie, old.roles)
    assert new.peer != old.peer
    (former,) = tmp_path.glob("former-*")
    assert (former / "identity.key").exists()


def test_an_invitation_to_another_coterie_changes_nothing(tmp_path: Path) -> None:
    init_coterie(tmp_path / "office", "office")
    _, token = init_coterie_with_recovery_key(tmp_path / "home", "home")
    with pytest.raises(UserError, match="another coterie"):
        renew_key(tmp_path / "office", token, None, (), 1)
    assert (tmp_path / "office" / "identity.key").exists()


def test_key_of_a_removed_admin_cannot_be_renewed(tmp_path: Path) -> None:
    init_coterie(tmp_path, "office")
    write_removal_notice(tmp_path, "desk removed this machine")
    with pytest.raises(UserError, match="desk removed this machine"):
        renew_key(tmp_path, "", None, (), 1)
    assert (tmp_path / "identity.key").exists()
