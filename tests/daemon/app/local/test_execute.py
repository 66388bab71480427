"""Tests what a local run does to the directory that it shares with the user's daemon."""

from pathlib import Path

from support.differential_run import WorkflowCase, run_standalone
from support.image_stores import make_store


def test_a_local_run_trims_its_own_images_but_not_the_daemons(tmp_path: Path) -> None:
    daemons, own = (
        make_store(tmp_path / name / "official", {"app": (1, 2**60)}) for name in ("images", "local-work/images")
    )
    case = WorkflowCase("on: push\njobs: {it: {runs-on: ubuntu-latest, steps: [run: env]}}")
    assert run_standalone(case, tmp_path).status == "success"
    assert daemons.find("app")
    assert not own.directory.exists()
