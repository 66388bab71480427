"""Git allows the characters in a ref's name that Python takes for spaces and line breaks."""

from pathlib import Path

import pytest

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.cli.workflow.git_facts import read_git_facts
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, read_reference
from support.git_repository import WorkTree


@pytest.mark.parametrize("branch", ["main\u00a0", "main\u2028"])
def test_a_submission_keeps_the_name_of_its_branch(tmp_path: Path, branch: str) -> None:
    work = WorkTree.create(tmp_path / "work")
    work.commit({"a": "1"})
    work.git("checkout", "--quiet", "-b", branch)
    work.git("clone", "--quiet", ".", str(tmp_path / "clone"))
    facts = read_git_facts(tmp_path / "clone")
    assert (facts.ref, facts.default_branch) == (f"refs/heads/{branch}", branch)


async def test_an_action_is_found_beside_a_ref_with_a_line_separator(tmp_path: Path) -> None:
    (tmp_path / "acme").mkdir()
    work, action = WorkTree.create(tmp_path / "acme/tool"), read_reference("acme/tool@v1")
    assert isinstance(action, RepositoryAction)
    commit = work.commit({"a": "1"})
    work.git("tag", "v1")
    work.git("branch", "v1/a\u2028b/refs/tags/v1")
    for sources in (ActionSources(mirrors=tmp_path), ActionSources(url=tmp_path.as_uri(), cache=tmp_path / "cache")):
        assert await sources.find_commit(action) == commit
