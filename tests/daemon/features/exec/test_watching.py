"""What a waiting client shows of a command's log."""

from coterie.features.exec.receive.watching import Display
from coterie.formats.generated_steps import FIRST_LINE
from coterie.formats.log_lines import TIMESTAMP_CHARS


class Logs:
    """Answers each request with the next log."""

    def __init__(self, *logs: list[str]) -> None:
        self._logs = list(logs)

    def log(self, *_, follow):
        return [f"{' ' * TIMESTAMP_CHARS}{line}\n".encode() for line in self._logs.pop(0)]


def test_the_winner_of_two_claims_of_one_attempt_is_followed(capsys) -> None:
    display = Display(Logs([], [FIRST_LINE, "ready"]), None)
    for peer in ("loser", "winner"):
        display.update({"run": "r", "jobs": [{"peer": peer, "attempt": 1, "status": "running", "reason": ""}]})
        display.wait_for_log()
    assert capsys.readouterr().err == "ready\n"
