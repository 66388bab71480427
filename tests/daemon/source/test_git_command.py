"""Tests for the errors of the Git commands that the daemon runs."""

import pytest

from coterie.source.git.git_command import GitFailed, git


@pytest.mark.parametrize("scheme", ["http", "git"])
@pytest.mark.parametrize("login", ["ci:hunter2", "hunter2", "ci:p@hunter2", "ci:x/hunter2", "ci:x# hunter2"])
async def test_errors_hide_the_login_of_a_url(scheme: str, login: str) -> None:
    url = f"{scheme}://{login}@127.0.0.1:1/a/b"
    # Which fragment Git quotes depends on its version, and a real fetch would look that fragment up as a host name.
    alias = 'alias.fail=!f() { echo "fatal: cannot reach $1, nor ${1#*://}, nor host hunter2" >&2; exit 1; }; f'
    with pytest.raises(GitFailed, match="cannot reach") as caught:
        await git("-c", alias, "fail", url, timeout_s=10)
    assert "hunter2" not in str(caught.value)
    assert "127.0.0.1" in str(caught.value)
