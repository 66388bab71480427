import pytest

from coterie_protocols.clock.provenance import PROVENANCE_KEY, Provenance, read_provenance, replace_provenance

FORK = Provenance("a1", "gitea", "https://git.example.org/acme/app.git", is_fetched=True, is_fork=True, pull_request=7)


def test_provenance_round_trips_through_git_metadata():
    assert read_provenance(replace_provenance({"sha": "abc"}, FORK)) == FORK


def test_replacing_with_none_removes_the_provenance():
    assert replace_provenance(replace_provenance({"sha": "abc"}, FORK), None) == {"sha": "abc"}


@pytest.mark.parametrize("text", ["", "[]", "{", '{"repository_id": "a1", "host_type": "svn"}', "[" * 4000], ids=len)
def test_malformed_provenance_is_ignored(text):
    assert read_provenance({PROVENANCE_KEY: text}) is None
