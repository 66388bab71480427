"""Tests what a job's container engine needs from the hosts that people have."""

import re

from coterie.sandbox.hosted_paths import ENGINE_RUNTIME_DIR


def test_apparmor_lets_pasta_open_the_engines_network_namespaces() -> None:
    """The passt package's profile has the rule `@{run}/user/@{uid}/** rw`."""
    assert re.fullmatch(r"/run/user/\d+/.+", ENGINE_RUNTIME_DIR)
