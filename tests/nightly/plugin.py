"""The pytest plugin that records the progress of tests for `make nightly`."""

import pytest

from nightly.progress import Recorder


class ProgressPlugin:
    def __init__(self) -> None:
        self._recorder = Recorder()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._recorder.record("planned", (item.nodeid for item in session.items))

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._recorder.record("planned", ids)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._recorder.record("failed", [report.nodeid])

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._recorder.record("started", [nodeid])

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" or not report.passed:
            self._recorder.record(report.outcome, [report.nodeid])
