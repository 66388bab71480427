"""Tests a migration on the fake Forgejo, whose API cannot show or change the state of a workflow."""

from collections.abc import Generator
from pathlib import Path

import pytest

from daemon.features.migration.test_migration import STEPS, World, world  # noqa: F401 - a fixture
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge

FILES = {
    ".forgejo/workflows/ci.yml": f"on: push\njobs: {{test: {{{STEPS}}}}}",
    ".forgejo/workflows/deploy.yml": f"on: push\njobs: {{deploy: {{environment: production, {STEPS}}}}}",
}


@pytest.fixture(name="github")
def forgejo(tmp_path: Path) -> Generator[FakeForge]:
    forge = FakeForge("forgejo")
    forge.state.git_root = tmp_path / "git"
    forge.state.push("acme/app", FILES, private=True)
    with serve_forge(forge):
        yield forge


@pytest.mark.slow
async def test_the_user_switches_the_workflows_and_only_the_moved_push_deploys(world: World) -> None:  # noqa: F811
    async def push() -> None:
        world.pushed.append(world.github.state.push("acme/app", {"a": str(len(world.pushed))}).commit)
        await world.harness.poll()

    await world.migrate("plan")
    await push()
    await world.migrate("shadow")
    await push()
    assert {plan.git.is_shadow for plan in world.harness.list_plans()} == {True}
    preview = await world.migrate("move", is_dry_run=True)
    assert any("disable them on its Actions page" in text for text in preview.notes)
    await world.migrate("move")
    await push()
    undone = await world.migrate("undo")
    assert any("Actions page" in text for text in undone.notes)
    await push()
    assert [ours for _, ours in world.count_deployments()] == [0, 0, 1, 0]
    assert not [target for target in world.list_writes() if "/actions/" in target]
