"""`doctor` names each machine that something depends on."""

from types import SimpleNamespace
from unittest.mock import Mock

from coterie.cluster import single_machines


class Members(dict):
    """Machines that are named by their ID. All are servers."""

    older = admins = ()
    get_name = staticmethod(str)

    def find_with_role(self, role):
        return list(self if role == "server" else self.admins)

    def find_older_than(self, _):
        return list(self.older)


def check(names, voters, older=(), signers=(), admins=(), has_key=False, pollers=()):
    members = Members.fromkeys(names)
    members.older, members.admins, members.has_recovery_key = older, admins, lambda: has_key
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


def test_a_server_with_an_older_release_is_no_substitute():
    older, single = check("ab", "ab", older="b")
    assert older.startswith("b cannot act as a server")
    assert single.startswith("these depend on a alone: polling of acme/app")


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
    assert "polling of acme/app;" in check("ab", "ab", older="b", pollers="a")[1]
    assert "polling of acme/app (among servers);" in check("ab", "ab", older="b", pollers="ab")[1]
