"""`doctor` names each machine that something depends on."""

from types import SimpleNamespace
from unittest.mock import Mock

from coterie.cluster import single_machines


class Members(dict):
    """Machines that are named by their ID. All but `_` are servers."""

    admins = ()
    get_name = staticmethod(str)

    def find_with_role(self, role):
        return [name for name in self if name != "_"] if role == "server" else list(self.admins)


def check(names, voters, signers=(), admins=(), has_key=False, pollers=()):
    members = Members.fromkeys(names)
    members.admins, members.has_recovery_key = admins, lambda: has_key
    repository = Mock(id="1")
    repository.name = "acme/app"
    replica = SimpleNamespace(members=members, me="a")
    checks = single_machines.check_single_machines(replica, {repository: pollers}, {"1"}, (), (), voters, signers)
    return [item.value for item in checks]


def test_a_voter_that_the_quorum_needs_is_named():
    assert check("abc", "abc") == []
    for voters in ("a", "ab"):
        [warning] = check("abc", voters)
        assert warning.startswith("these depend on a alone: deployments")


def test_the_only_admin_is_named_unless_there_is_a_recovery_key():
    assert check("abc", "abc", admins="ab") == check("abc", "abc", admins="a", has_key=True) == []
    assert check("a", "a", admins="a") == []
    [warning] = check("abc", "a", admins="a")
    assert warning.startswith("these depend on a alone: deployments")
    assert warning.endswith("admin access, because there is no other admin and no recovery key")


def test_the_only_signer_is_named():
    assert check("abc", "abc", signers="ab") == []
    assert check("abc", "abc", signers="b") == ["these depend on b alone: OpenID Connect tokens"]


def test_a_poller_that_is_no_server_is_not_denied():
    assert "polling of acme/app;" in check("a_", "a", pollers="a")[0]
    assert "polling of acme/app (among servers);" in check("a_", "a", pollers="a_")[0]
