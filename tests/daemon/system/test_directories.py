"""Names that differ only in case are refused only where they would be one file."""

import pytest

from coterie.system import directories
from coterie.system.directories import ignores_case, require_distinct_names
from coterie_protocols.errors import UserError


def test_a_file_that_is_found_in_upper_case_reveals_the_file_system(tmp_path) -> None:
    (tmp_path / "probe").touch()
    assert not ignores_case(str(tmp_path / "probe"))
    (tmp_path / "PROBE").touch()
    assert ignores_case(str(tmp_path / "probe"))


def test_colliding_names_are_refused_only_on_such_a_file_system(tmp_path, monkeypatch) -> None:
    require_distinct_names(tmp_path, ["a/README", "A/readme"])
    monkeypatch.setattr(directories, "ignores_case", lambda _: True)
    require_distinct_names(tmp_path, ["a", "b", "a"])
    with pytest.raises(UserError, match="a/README and A/readme would be one file"):
        require_distinct_names(tmp_path, ["a/README", "A/readme"])
    assert not list(tmp_path.iterdir())
