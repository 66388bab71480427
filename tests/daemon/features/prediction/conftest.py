"""Fixtures for the tests of predictions."""

from pathlib import Path

import pytest

from support.predictions import Predict, make_predictor


@pytest.fixture
def predict(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Predict:
    return make_predictor(tmp_path, monkeypatch)
