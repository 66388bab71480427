"""A schedule that is converted from batches gets none of the failures that later releases have added."""

import json
import tarfile

from coterie.features.batch_schedules import commands
from coterie.features.exec.invocation import INVOCATION_VARIABLE, Invocation
from support.stored_schedules import read_registered


def test_a_converted_list_may_leave_files(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(commands, "_read_items", lambda _: ({"window": 1, "sizes": [1], "max_parallel": 1}, ["item"]))
    tarfile.open(tmp_path / "source", "w").close()
    workflow = read_registered("exec/braces.yml")
    text = commands.convert_command(json.loads(workflow.text), 1, tmp_path / "source", tmp_path / "converted")
    variables = json.loads(text)["jobs"]["command--batch"]["steps"][-1]["env"]
    assert not Invocation.decode(variables[INVOCATION_VARIABLE]).is_strict
