"""Named state is refused while a member would prune it."""

from dataclasses import replace

import pytest

from coterie.cluster.requests import RegisterRequest
from coterie_protocols.errors import UserError
from coterie_protocols.policy import ALLOW_ALL
from coterie_protocols.sync.messages import STATE_VERSION
from daemon.cluster.test_shared_values import ADMIN, PUSH, WORKER, Team

WORKFLOW = """
on: {push: {}, schedule: [{cron: "0 3 * * *"}]}
jobs:
  scrape:
    runs-on: self-hosted
    steps: [{uses: coterie/state@v1, with: {path: data, name: prices}}]
"""
REQUEST = replace(PUSH, text=WORKFLOW)
REFUSAL = f"have an older one: .*peer {WORKER}"


async def test_a_submission_is_refused(tmp_path, autojump_clock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        admin.receive_announcement(WORKER, ALLOW_ALL, STATE_VERSION - 1)
        with pytest.raises(UserError, match=REFUSAL):
            await admin.submit(REQUEST)


async def test_a_schedule_is_refused_before_its_first_run(tmp_path, autojump_clock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        admin.receive_announcement(WORKER, ALLOW_ALL, STATE_VERSION - 1)
        with pytest.raises(UserError, match=REFUSAL):
            await admin.harness.registry.register(RegisterRequest(REQUEST))
        assert admin.harness.registry.list_registrations() == ()
