"""Tests the accounts and groups that a sandbox adds for workflows written for GitHub's runners."""

import pytest

from coterie.sandbox.processes.masking import add_hosted_groups, set_account

ROOT = b"root:x:0:0::/root:/bin/sh\n"
DETAILS = b":x:1000:100::/home/runner:/bin/sh"


@pytest.mark.parametrize("others", [b"", b"ada:x:1000:100::/home/ada:/bin/sh\n", b"runner:x:7:7::/srv:/bin/sh\n"])
def test_runner_is_a_second_name_of_the_user(others: bytes) -> None:
    passwd = set_account(ROOT + others, b"ada" + DETAILS)
    assert passwd == b"%bada%b\nrunner%b\n" % (ROOT, DETAILS, DETAILS)
    assert set_account(passwd, b"ada" + DETAILS) == passwd


def test_a_user_named_runner_is_listed_once() -> None:
    assert set_account(ROOT + b"runner:x:1000:100::/:/bin/sh\n", b"runner" + DETAILS) == ROOT + b"runner%b\n" % DETAILS


def test_only_missing_groups_are_added() -> None:
    groups = add_hosted_groups(b"docker:x:9:\n", b"ada" + DETAILS)
    assert groups == b"docker:x:9:\nrunner:x:100:ada,runner\n"
    assert add_hosted_groups(groups, b"ada" + DETAILS) == groups
