"""Shows one line for each host, and at the end what needs attention."""

import sys
import threading
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field

from coterie.cli.render.output import STATUS_STYLES, colorize, get_terminal_width, print_json, print_message
from coterie.cli.render.terminal_text import flatten_line, truncate_middle
from coterie_protocols.errors import UserError


@dataclass(frozen=True, slots=True)
class Advice:
    problem: str
    command: str


@dataclass(slots=True)
class HostReport:
    """`state` is the current step, and finally the outcome. `is_ok` is None until then."""

    host: str
    state: str = "waiting"
    is_ok: bool | None = None
    peer: str = ""
    error: str = ""
    hint: str = ""
    advice: list[Advice] = field(default_factory=list[Advice])


class Progress:
    """On a terminal, the lines are redrawn. Elsewhere, each is printed when its host is finished. It is thread-safe."""

    def __init__(self, hosts: Sequence[str], *, as_json: bool) -> None:
        self.reports = {host: HostReport(host) for host in hosts}
        self.advice: list[Advice] = []
        """What concerns the whole coterie."""
        self._as_json = as_json
        self._width = None if as_json else get_terminal_width(sys.stderr)
        self._lock = threading.Lock()
        self._is_drawn = False

    def show(self, host: str, state: str, *, is_ok: bool | None = None) -> None:
        with self._lock:
            report = self.reports[host]
            report.state = state
            report.is_ok = is_ok
            if self._width is not None:
                self._draw(self._width)
            elif is_ok is not None and not self._as_json:
                print_message(self._format(report))

    def fail(self, host: str, error: UserError) -> None:
        report = self.reports[host]
        report.error = error.message
        report.hint = error.hint
        self.show(host, "failed" if report.state == "waiting" else f"failed while {report.state}", is_ok=False)

    def make_way_for_prompt(self) -> None:
        """Start new lines at the next change, because `ssh` may write below these."""
        if self._is_drawn:
            sys.stderr.write(f"\x1b[{len(self.reports)}F\x1b[J")
            sys.stderr.flush()
        self._is_drawn = False

    def _draw(self, width: int) -> None:
        up = f"\x1b[{len(self.reports)}F" if self._is_drawn else ""
        sys.stderr.write(up + "".join(f"{self._format(report, width)}\x1b[K\n" for report in self.reports.values()))
        sys.stderr.flush()
        self._is_drawn = True

    def _format(self, report: HostReport, width: int = sys.maxsize) -> str:
        mark, color = STATUS_STYLES[_get_status(report)]
        text = f"{flatten_line(report.host).ljust(max(map(len, self.reports)))}  {flatten_line(report.state)}"
        return f"{colorize(mark, color, sys.stderr)} {truncate_middle(text, width - 3)}"

    def conclude(self, schema: str, **fields: str) -> int:
        """Return the exit code."""
        reports = self.reports.values()
        if self._as_json:
            advice = list(map(asdict, self.advice))
            print_json({"schema": schema, "hosts": list(map(asdict, reports)), "advice": advice, **fields})
        else:
            self._print_attention()
        return 0 if all(report.is_ok for report in reports) else 1

    def _print_attention(self) -> None:
        commands: dict[str, dict[str, str]] = {}
        for report in self.reports.values():
            for advice in report.advice:
                commands.setdefault(advice.problem, {})[report.host] = advice.command
        for problem, by_host in commands.items():
            print_message(f"warning: {', '.join(by_host)}: {problem}")
            for command in dict.fromkeys(by_host.values()):
                print_message(f"  {command}")
        for advice in self.advice:
            print_message(f"warning: {advice.problem}\n  {advice.command}")
        for report in self.reports.values():
            if report.error:
                print_message(f"error: {report.host}: {report.error}" + (report.hint and f"\nhint: {report.hint}"))


def _get_status(report: HostReport) -> str:
    if report.is_ok is None:
        return "waiting"
    return "success" if report.is_ok else "failure"
