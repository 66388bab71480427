"""Reads everything that the options of a command name, and checks it before anything is uploaded."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.workflow.job_options import read_environment
from coterie.client.calls.client import Client
from coterie.features.exec.invocation import Invocation
from coterie.features.exec.options import Options, name_output
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.features.exec.send.command_files import CommandFiles
from coterie.features.exec.send.item_selection import select_items, warn_about_missing_hosts
from coterie.features.exec.send.machines import select_machines
from coterie.features.exec.send.output_paths import find_item_aliases, rewrite_arguments
from coterie.features.exec.send.standard_input import has_unsent_input
from coterie.features.exec.send.workflow import WorkflowBuilder
from coterie.formats.generated_steps import name_project
from coterie.formats.package_sources import refuse_index_logins
from coterie.formats.submitter import Submitter
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.local.done_file import DoneFile
    from coterie.features.exec.send.items import Items
    from coterie.features.exec.send.secrets import SecretChecks


class CheckedCommand:
    """The constructor raises UserError or OSError."""

    def __init__(self, client: Client, options: Options, scratch: Path, done: "DoneFile | None") -> None:
        self.options = options
        self.files = CommandFiles(options, scratch, done)
        tree = self.files.tree
        _refuse_expanded_pattern(options)
        arguments = rewrite_arguments(options.arguments, options.outputs)
        self.items = select_items(options, map(tree.to_item, self.files.inputs.names), scratch)
        kind = ItemKind.ROW if options.has_rows else ItemKind.LINE
        aliases = find_item_aliases(Template(arguments, kind), self.items, options.outputs)
        self.template = Template(arguments, kind, aliases)
        self.machines = select_machines(client.members()["members"], options, needs_git=self.files.has_repository)
        if options.host_rate:
            warn_about_missing_hosts(self.items)
        env = _read_variables(options)
        self.checks = _check_secrets(client, options, self.items, env)
        secrets = self.checks.secrets if self.checks else None
        self.builder = WorkflowBuilder(
            _build_invocation(options, self.files, arguments, aliases, env, secrets.unrevealed if secrets else ()),
            self.machines.labels,
            secrets.names if secrets else (),
            options.name or "",
            _read_crons(options),
            "" if options.no_cache else name_project(tree.root),
            Submitter.describe(
                tree.root,
                has_set_up=bool(options.setup),
                keeps_repository=not options.change_option and tree.has_wanted_repository(),
            ),
            secrets.build_job_variables() if secrets else {},
        )
        self.requirements = _read_requirements(options, tree.root, [*env, *self.builder.secrets])


def _build_invocation(
    options: Options,
    files: CommandFiles,
    arguments: Sequence[str],
    aliases: Mapping[str, str],
    env: Mapping[str, str],
    secrets: Sequence[str],
) -> Invocation:
    return Invocation(
        arguments=arguments,
        directory=files.tree.to_name("."),
        env=env,
        setup=options.setup or "",
        outputs=tuple(map(name_output, options.outputs)),
        retries=options.retries,
        timeout_s=options.timeout,
        has_input_files=bool(files.inputs.names) and not options.cron,
        state=options.state or "",
        has_stdin=options.stdin or options.each_chunk is not None,
        has_rows=options.has_rows,
        aliases=aliases,
        has_requirements=options.requirements is not None,
        has_changes=bool(options.change_option),
        has_repository=files.has_repository,
        has_baseline=files.output_seed is not None,
        has_output_seed=bool(files.output_seed and files.output_seed.members),
        is_state_named=bool(options.state and options.name),
        can_add=options.can_add,
        discard=options.discard,
        may_apply=not (
            options.change_option or options.cron or options.state or options.batch_size or files.inputs.outside
        ),
        is_applied=options.apply,
        is_observed=options.done is not None,
        included=[os.path.relpath(pattern, files.tree.root) for pattern in options.include if options.apply],
        has_unsent_input=has_unsent_input(options),
        secrets=secrets if options.change_option else (),
    )


def _refuse_expanded_pattern(options: Options) -> None:
    """The shell turns an unquoted pattern into one file for the option, and further ones before the command."""
    program = options.arguments[0]
    is_data_file = os.path.isfile(program) and not os.access(program, os.X_OK)
    if is_data_file and "--" in options.arguments:
        raise UserError(f"{program} is not a program", "quote the pattern: --each-file 'scans/*.png'")


def _read_variables(options: Options) -> Mapping[str, str]:
    env = read_environment(options.env, options.env_file)
    if "" in env:
        raise UserError("--env has no name", "use --env NAME=value")
    refuse_index_logins(env)
    return env


def _read_requirements(options: Options, root: Path, variables: Sequence[str]) -> list[str] | None:
    if options.requirements is None:
        return None
    from coterie.client.requirements import read_requirements

    return read_requirements(options.requirements, root, Path.cwd(), variables)


def _read_crons(options: Options) -> Sequence[str]:
    if options.cron is None:
        return ()
    from coterie.client.schedule import parse_schedule

    return parse_schedule({"cron": options.cron}).crons


def _check_secrets(client: Client, options: Options, items: "Items", env: Mapping[str, str]) -> "SecretChecks | None":
    if not (options.secret or options.secret_file or options.reveal_secret):
        return None
    from coterie.features.exec.send.secrets import SecretChecks  # slow to import

    checks = SecretChecks(client, options)
    checks.refuse_in_command(items, env)
    return checks
