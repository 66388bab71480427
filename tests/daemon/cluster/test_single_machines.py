"""`doctor` names each machine that something depends on."""

from types import SimpleNamespace
from unittest.mock import Mock

from coterie.cluster import single_machines


class Members(dict):
    """Machines that are named by their ID. All are servers."""

    older = ()
    get_name = staticmethod(str)

    def find_with_role(self, _):
        return list(self)

    def find_older_than(self, _):
        return list(self.older)


def check(names, voters, older=(), signers=()):
    members = Members.fromkeys(names)
    members.older = older
    repository = Mock(id="1")
    repository.name = "acme/app"
    replica = SimpleNamespace(members=members, me="a")
    checks = single_machines.check_single_machines(replica, {repository: ()}, {"1"}, (), (), voters, signers)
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


def test_the_only_signer_is_named():
    assert check("abc", "abc", signers="ab") == []
    assert check("abc", "abc", signers="b") == ["these depend on b alone: OpenID Connect tokens"]
