"""Which jobs share a `~/.cache`, and that it stays on its machine."""

from types import SimpleNamespace

import pytest

from coterie.actions.runner import home_caches
from coterie.actions.runner.home_caches import HOME_CACHES_DIR, HomeCaches, name_home_cache
from coterie.app.backup.contents import iter_files
from coterie.formats.generated_steps import PROJECT_VARIABLE
from coterie_protocols.workflow.authority.job_authority import JobAuthority


@pytest.fixture
def name(monkeypatch):
    def name_cache(project="a", machines=("ann",), labels=(), **authority) -> str | None:
        monkeypatch.setattr(home_caches, "get_planned_authority", lambda _: JobAuthority(**authority))
        job = SimpleNamespace(env={PROJECT_VARIABLE: project} if project else {}, labels=labels)
        return name_home_cache(SimpleNamespace(job=job, config=SimpleNamespace(submission=None)), machines)

    return name_cache


def test_each_project_submitter_and_network_has_its_own(name) -> None:
    names = [name(), name("b"), name(machines=["bob"]), name(machines=["ann", "bob"]), name(labels=["internet-only"])]
    assert all(names)
    assert len(set(names)) == len(names)
    assert name(labels=["gpu"]) == name()


@pytest.mark.parametrize(
    "job", [{"project": ""}, {"machines": ()}, {"origin": "fork"}, {"is_shadow": True}, {"is_fetched": True}], ids=str
)
def test_workflows_and_untrusted_jobs_get_none(name, job: dict) -> None:
    assert name(**job) is None


def test_no_backup_has_one(tmp_path) -> None:
    with HomeCaches(tmp_path / HOME_CACHES_DIR).use("project") as cache:
        (cache / "token").touch()
    (tmp_path / "identity.key").touch()
    assert list(iter_files(tmp_path, with_files=True)) == ["identity.key"]
