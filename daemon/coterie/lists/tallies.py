"""Summarizes the results of a list in bounded space: by error, by machine and over time."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from coterie.formats.map_progress import (
    EXAMPLES_MAX,
    FAILURES_MAX,
    TEXT_CHARS_MAX,
    TIME_MS_MAX,
    ErrorGroup,
    MachineShare,
    NamedItem,
)
from coterie.lists.records import Row

QUOTED_CHARS_MIN: Final = 8
"""A shorter item can occur in its error by chance, so it counts only as a whole word."""
_WORD: Final = re.compile(r"^exit code [0-9]+|\w+(?:[./-]\w+)*")
ERRORS_MAX: Final = 100
"""Further errors take the place of the rarest, so that one that begins late is still counted."""
MACHINES_MAX: Final = 1000
HISTORY_POINTS_MAX: Final = 64


def shorten_text(text: str) -> str:
    """The result can be encoded, even if the text has bytes that are not UTF-8."""
    return text[:TEXT_CHARS_MAX].encode(errors="replace").decode()


def number_item(position: int, shift: int, *, is_map: bool) -> int:
    """A command counts as `{#}` does, and a map as Python does."""
    return position if is_map else position + shift + 1


def count_failure(groups: dict[str, ErrorGroup], row: Row, example: NamedItem) -> None:
    """An error often quotes its item, which must not give it a group to itself."""
    pattern = shorten_text(_replace_item(row.error, row.masked_item.strip('"')))
    machine = shorten_text(row.machine)
    group = groups.get(pattern)
    if group is None:
        if len(groups) >= ERRORS_MAX:
            del groups[min(groups, key=lambda other: groups[other].count)]
        groups[pattern] = ErrorGroup(shorten_text(row.error), 1, (machine,), (example,))
        return
    machines = tuple(dict.fromkeys((*group.machines, machine)))[:EXAMPLES_MAX]
    groups[pattern] = ErrorGroup(pattern, group.count + 1, machines, (*group.examples, example)[:EXAMPLES_MAX])


def _replace_item(error: str, item: str) -> str:
    if len(item) >= QUOTED_CHARS_MIN:
        return error.replace(item, "{}")
    return _WORD.sub(lambda word: "{}" if word[0] == item else word[0], error[:TEXT_CHARS_MAX])


def select_commonest(groups: Iterable[ErrorGroup]) -> tuple[ErrorGroup, ...]:
    return tuple(sorted(groups, key=lambda group: (-group.count, group.examples[0].number))[:FAILURES_MAX])


def count_by_machine(shares: dict[str, MachineShare], rows: Sequence[Row]) -> None:
    for machine in dict.fromkeys(row.machine for row in rows):
        name = shorten_text(machine)
        if name not in shares and len(shares) >= MACHINES_MAX:
            continue
        own = [row for row in rows if row.machine == machine]
        first_ms = min(row.started_ms for row in own)
        share = shares.get(name) or MachineShare(name, first_ms=first_ms)
        failed = sum(bool(row.error) for row in own)
        shares[name] = replace(
            share,
            done=share.done + len(own) - failed,
            failed=share.failed + failed,
            first_ms=_clamp_time(min(share.first_ms, first_ms)),
            last_ms=_clamp_time(max(share.last_ms, _find_end_ms(own))),
        )


def extend_history(history: list[tuple[int, int]], rows: Sequence[Row], finished_before: int) -> None:
    """Keep the points about evenly spaced. The last one is always current, and time never runs backward."""
    if not rows:
        return
    if not history:
        history.append((_clamp_time(min(row.started_ms for row in rows)), finished_before))
    now_ms = max(history[-1][0], _clamp_time(_find_end_ms(rows)))
    spacing_ms = (now_ms - history[0][0]) / HISTORY_POINTS_MAX
    if len(history) > 1 and history[-1][0] - history[-2][0] < spacing_ms:
        history.pop()
    if len(history) >= HISTORY_POINTS_MAX:
        history[:] = history[::2]
    history.append((now_ms, finished_before + len(rows)))


def _find_end_ms(rows: Sequence[Row]) -> int:
    return max(row.started_ms + row.duration_ms for row in rows)


def _clamp_time(time_ms: int) -> int:
    """A job has reported it."""
    return max(0, min(time_ms, TIME_MS_MAX))
