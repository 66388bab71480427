"""Tests that the hints for a weaker sandbox name its cause."""

import subprocess
import sys


def test_an_ordinary_user_under_no_new_privs_is_told_so() -> None:
    """Installing newuidmap would not help, because the kernel ignores its setuid bit."""
    script = """
import os
from coterie.sandbox.isolation.remedies import format_ids_remedy
from coterie.sandbox.processes.system_calls import disable_setuid
os.geteuid = lambda: 1000
disable_setuid()
print(format_ids_remedy())
"""
    remedy = subprocess.check_output([sys.executable, "-c", script], text=True)
    assert remedy.startswith("start Coterie without `no_new_privs`")
    assert "service install --containers" in remedy
