"""`coterie exec --dry-run`: says what a command would run and send."""

import shlex
from collections import Counter
from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_json, print_message, print_text
from coterie.features.exec.send.list_submission import ListSubmission
from coterie.features.exec.send.submission import Submission
from coterie.formats.file_archive import escape_name
from coterie.formats.humanize import format_binary_size, format_count

if TYPE_CHECKING:
    from coterie.features.items.review import Review

COMMANDS_SHOWN_MAX: Final = 10
REASONS_SHOWN_MAX: Final = 10


def print_dry_run(submission: Submission, review: "Review | None" = None, *, as_json: bool) -> None:
    """Raise UserError or OSError as the submission would."""
    size = submission.measure()
    commands = submission.list_commands(COMMANDS_SHOWN_MAX)
    reasons = Counter(review.stale.values() if review else ())
    total = len(submission.items) if isinstance(submission, ListSubmission) else 1
    due = review.due_count if review else total
    done = review.done_count if review else 0
    if as_json:
        counts = {"due": due, "done": done, "stale": reasons.total(), "reasons": dict(reasons.most_common())}
        print_json({"schema": "coterie.dry-run/1", "commands": commands, **counts, "bytes": size})
        return
    for command in commands:
        print_text(shlex.join(command))
    if isinstance(submission, ListSubmission):
        if (unshown := submission.item_count - len(commands)) > 0:
            print_message(f"and {unshown:,} more")
        print_message(f"{format_count(due, 'item')} due, {done:,} done, {reasons.total():,} stale")
    for reason, count in reasons.most_common(REASONS_SHOWN_MAX):
        print_message(f"  {count:,} stale, because {escape_name(reason)}")
    if others := reasons.most_common()[REASONS_SHOWN_MAX:]:
        print_message(f"  {sum(count for _, count in others):,} stale for other reasons")
    print_message(f"{format_binary_size(size)} to send, before compression; nothing was started")
