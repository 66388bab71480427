"""Tests that no option that selects something silently keeps only its last value."""

from collections.abc import Iterator

import click
import pytest

from coterie.cli.main import coterie
from support.cli_runner import run_command

LAST_VALUE_WINS = """
    --action-mirrors --actor --artifact-server-path --artifacts --attempt --care --comment --concurrent-jobs --config
    --data --data-dir --default-permissions --defaultbranch --dir --directory --env-file --error --eventpath --export
    --file --from --give --graph --http --input --input-file --inputs --interval --isolation --issuer --jobs-max --join
    --json-file --key --lease --limit --log-file --log-format --log-level --max --max-runners --missed --name --output
    --overlap --pause-for --payload --peers --placement --port --priority --reason --remote-name --result --retries
    --runner-dir --secret-file --since --slots --socket --source --store --submitter --token-file --tree --uses --valid
    --var-file --wait --withdraw
"""
"""Options that select no jobs, workflows or runs. Any other needs `multiple=True` or `single_option`."""


def iter_options(command: click.Command, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], click.Option]]:
    """Yield each option that takes one value, with the path of its command."""
    for option in command.params:
        takes_value = isinstance(option, click.Option) and not option.is_flag and option.type is not click.BOOL
        if takes_value and not (option.multiple or option.hidden):
            yield path, option
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            assert subcommand is not None
            yield from iter_options(subcommand, (*path, name))


SELECTORS = [
    (*path, option.opts[0], "a", option.opts[-1] if option.opts[-1].startswith("-") else option.opts[0], "b")
    for path, option in iter_options(coterie)
    if set(option.opts).isdisjoint(LAST_VALUE_WINS.split())
]


@pytest.mark.parametrize("arguments", [*SELECTORS, ("run", "list", "-w", "a", "--workflow=b")], ids=" ".join)
def test_a_second_value_is_refused(
    arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(click.Command, "invoke", lambda *_: None)  # a command that accepts both must have no effect
    result = run_command(capsys, *arguments)
    assert result.code != 0
    assert "accepts only one value" in result.err
