"""Uploads the files of a command, and builds the request that submits or registers it."""

import os
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coterie.cli.runs.recorded_names import fetch_recorded_names
from coterie.cli.workflow.git_facts import read_git_facts
from coterie.cli.workflow.job_options import read_environment
from coterie.client.calls.client import Client
from coterie.features.exec.invocation import (
    INPUTS_FILE,
    REQUIREMENTS_FILE,
    SEED_ARTIFACT,
    Invocation,
    name_workflow_file,
)
from coterie.features.exec.options import Options, name_output
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.features.exec.send.initial_state import list_seed, seed_named_state, select_seed
from coterie.features.exec.send.item_selection import select_items, warn_about_missing_hosts
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.exec.send.machines import (
    can_dispatch,
    count_slots,
    require_current_daemon,
    resolve_labels,
    select_machines,
    select_machines_with_git,
)
from coterie.features.exec.send.missing_files import refuse_missing_files
from coterie.features.exec.send.output_paths import find_item_aliases, rewrite_arguments
from coterie.features.exec.send.standard_input import has_unsent_input, upload_stdin
from coterie.features.exec.send.tree import LocalTree, append_to_source
from coterie.features.exec.send.uploads import Uploads
from coterie.features.exec.send.workflow import WorkflowBuilder
from coterie.formats.checked_secrets import refuse_index_logins
from coterie.formats.generated_steps import name_project
from coterie.formats.submitter import Submitter
from coterie.source.attributes import ATTRIBUTES_ARTIFACT, ATTRIBUTES_FILE
from coterie.source.directories import pack_attributes
from coterie_protocols.errors import UserError
from coterie_protocols.names import GIT_LABEL
from coterie_protocols.resources import parse_request
from coterie_protocols.workflow.run_metadata import RunMetadata

if TYPE_CHECKING:
    from coterie.features.exec.local.done_file import DoneFile
    from coterie.features.exec.send.branch_files import BranchFiles
    from coterie.features.exec.send.items import Items
    from coterie.features.exec.send.lists.subset import Subset
    from coterie.features.exec.send.output_seed import OutputSeed
    from coterie.features.exec.send.secrets import SecretChecks
    from coterie.features.items.recipe import Recipe
    from coterie.lists.pilots import Fleet
    from coterie.lists.plan import Plan


class Submission:
    """The constructor checks what it can before anything is uploaded. It and the methods raise UserError or OSError."""

    def __init__(self, client: Client, options: Options, scratch: Path, done: "DoneFile | None" = None) -> None:
        self._done = done
        self._project_id = ""
        self._client = client
        self._options = options
        self._tree = LocalTree(
            options.outputs,
            options.state,
            options.exclude,
            options.secret_file,
            options.done,
            options.include,
            options.failed,
        )
        self._uploads = Uploads(client, self._tree, scratch, is_dry_run=options.dry_run)
        self._files = InputFiles(self._tree, options.each_file, may_be_empty=done is not None)
        if done is not None and done.record.origins:
            self._files.drop(partial(_was_created_by_edit, done, self._files))
        _refuse_expanded_pattern(options)
        self._arguments = rewrite_arguments(options.arguments, options.outputs)
        self.items = select_items(options, map(self._tree.to_item, self._files.names), scratch)
        kind = ItemKind.ROW if options.has_rows else ItemKind.LINE
        self._aliases = find_item_aliases(Template(self._arguments, kind), self.items, options.outputs)
        self._template = Template(self._arguments, kind, self._aliases)
        members = client.members()["members"]
        require_current_daemon(members)
        labels = resolve_labels(members, options.on)
        machines = select_machines(members, labels, options.on)
        self._has_repository = bool(options.change_option) and os.path.exists(self._tree.root / ".git")
        if self._has_repository:
            machines = select_machines_with_git(machines)
            labels.append(GIT_LABEL)
        self._labels = labels
        self._slots = count_slots(machines, labels)
        self._machine_count = len(machines)
        self._may_dispatch_anywhere = not can_dispatch(machines)
        if options.has_items and not can_dispatch(members):
            hint = "give a machine that stays a slot: coterie config set slots 1"
            raise UserError("only temporary machines run jobs, and they cannot keep the results of a list", hint)
        if self._files.outside and options.cron:
            raise UserError("a schedule cannot have files outside the project", "copy them in, or use a volume")
        if self._files.outside and options.change_option:
            raise UserError(f"{options.change_option} cannot change files outside the project", "use --output")
        self._output_seed = self._select_output_seed()
        self._included = self._tree.match_included(self._tree.select_optional(is_applied=options.apply))
        self._branch_files = self._select_branch_files()
        if options.host_rate:
            warn_about_missing_hosts(self.items)
        self._env = read_environment(options.env, options.env_file)
        refuse_index_logins(self._env)
        self._checks = _check_secrets(client, options, self.items, self._env)
        secrets = self._checks.secrets if self._checks else None
        self._secret_fields = secrets.request_fields if secrets else {}
        project = "" if options.no_cache else name_project(self._tree.root)
        submitter = Submitter.describe(self._tree.root, has_set_up=bool(options.setup))
        self._builder = WorkflowBuilder(
            self._build_invocation(secrets.unrevealed if secrets else ()),
            labels,
            secrets.names if secrets else (),
            options.name or "",
            _read_crons(options),
            project,
            submitter,
            secrets.build_job_variables() if secrets else {},
        )
        variables = [*self._builder.invocation.env, *self._builder.secrets]
        self._requirements = _read_requirements(options, self._tree, variables)

    def _select_output_seed(self) -> "OutputSeed | None":
        """The runs of a schedule start empty, because today's files would be outdated by then."""
        options = self._options
        if not options.outputs or options.has_items or options.cron:
            return None
        from coterie.features.exec.send.output_seed import OutputSeed  # slow to import

        seed = OutputSeed(options, self._tree)
        self._tree.seeded = seed.directories
        return seed

    def _select_branch_files(self) -> "BranchFiles | None":
        if self._options.branch is None:
            return None
        from coterie.features.exec.send.branch_files import BranchFiles  # slow to import

        return BranchFiles(self._tree, self._included, self._files.inside, self._uploads.scratch)

    @property
    def root(self) -> Path:
        return self._tree.root

    @cached_property
    def subset(self) -> "Subset":
        """The items that the run gets. With `--done`, assign those that the record leaves to do."""
        from coterie.features.exec.send.lists.subset import Subset

        count = min(len(self.items), self._options.first or len(self.items))
        return Subset(replace(self._plan(count), is_trial=self._options.first is not None), range(count))

    @property
    def item_count(self) -> int:
        return self.subset.plan.total

    def read_keys(self, source: str) -> list[bytes]:
        from coterie.features.exec.send.lists.keys import read_keys

        assert self._done is not None, "only a record needs keys"
        return read_keys(self._done, self.items, self._files, source)

    def describe_recipe(self) -> "Recipe":
        from coterie.features.exec.send.recipe import build_recipe, digest_settings

        assert self._done is not None, "only a record needs a recipe"
        builder = self._builder
        return build_recipe(
            self._options,
            self._tree,
            self._done,
            digest_settings(self._options, builder.invocation, builder.secrets, self._requirements),
            self._tree.select_source(*self._divide_files()),
            set(self._files.inside),
            is_numbered=any(braces.content == "#" for braces in self._template.list_placeholders()),
        )

    def forget_listing(self) -> None:
        """Call it after changes have been applied to the project."""
        self._tree.forget_listing()

    def list_commands(self, count: int) -> list[list[str]]:
        """Return the first ones that would run."""
        if not self._options.has_items:
            return [list(self._arguments)]
        subset = self.subset
        kind = ItemKind.CHUNK if self._options.each_chunk else self._template.kind
        template = Template(self._arguments, kind, self._aliases)
        listed = ((item, position) for position, item in subset.select(enumerate(self.items)))
        added = (
            (item.text, position + item.shift) for position, item in enumerate(subset.pending, len(subset.positions))
        )
        return [template.fill(item, position).arguments for item, position in islice(chain(listed, added), count)]

    def measure(self) -> int:
        """Check the files as `upload` does, and return how many bytes that would send, before compression."""
        if self._options.has_items and not self.item_count:
            return 0
        in_tree = self._pack_source()
        members = self._output_seed.members if self._output_seed else []
        seed = sum(member.path.stat().st_size for member in members if member.path.is_file())
        return self._uploads.source.stat().st_size + self._uploads.unsent_bytes + seed + self._measure_inputs(in_tree)

    def plan_whole_list(self) -> "Plan":
        return self._plan(len(self.items))

    def _plan(self, count: int) -> "Plan":
        from coterie.features.exec.send.lists.submission import build_plan
        from coterie.lists.private_hosts import has_private_host

        plan = build_plan(self._options, count, self._fleet)
        return replace(plan, may_add_private=plan.can_add and any(map(has_private_host, self.items)))

    @property
    def _fleet(self) -> "Fleet":
        from coterie.lists.pilots import Fleet

        return Fleet(self._machine_count, self._slots, reserves=bool(parse_request(self._labels)))

    def _build_invocation(self, secrets: Sequence[str]) -> Invocation:
        options = self._options
        if "" in self._env:
            raise UserError("--env has no name", "use --env NAME=value")
        return Invocation(
            arguments=self._arguments,
            directory=self._tree.to_name("."),
            env=self._env,
            setup=options.setup or "",
            outputs=tuple(map(name_output, options.outputs)),
            retries=options.retries,
            timeout_s=options.timeout,
            has_input_files=bool(self._files.names) and not options.cron,
            state=options.state or "",
            has_stdin=options.stdin or options.each_chunk is not None,
            has_rows=options.has_rows,
            aliases=self._aliases,
            has_requirements=options.requirements is not None,
            has_changes=bool(options.change_option),
            has_repository=self._has_repository,
            lacks_repository=not self._has_repository and self._tree.has_wanted_repository(),
            has_baseline=self._output_seed is not None,
            has_output_seed=bool(self._output_seed and self._output_seed.members),
            is_state_named=bool(options.state and options.name),
            can_add=options.can_add,
            discard=options.discard,
            may_apply=not (
                options.change_option or options.cron or options.state or options.batch_size or self._files.outside
            ),
            is_applied=options.apply,
            is_observed=self._done is not None,
            included=[os.path.relpath(pattern, self._tree.root) for pattern in options.include if options.apply],
            has_unsent_input=has_unsent_input(options),
            secrets=secrets if options.change_option else (),
        )

    def upload(self) -> dict[str, Any]:
        if self._options.has_items:
            text = self._upload_list()
        else:
            self._pack_source()
            text = self._upload_seed()
        if self._options.stdin:
            self._uploads.artifacts.update(upload_stdin(self._client, self._uploads.scratch, self._checks))
        git = read_git_facts(Path.cwd(), lambda: fetch_recorded_names(self._client))
        git |= RunMetadata(kind="list" if self._options.has_items else "command")
        git |= RunMetadata(project_id=self._project_id).drop_empty()
        if not self._options.cron:
            git = git.with_uncommitted_changes()  # a trial run, which neither reports on a commit nor notifies
        return {
            "file": name_workflow_file(self._builder.name),
            "text": text,
            "git": git.to_map(),
            **self._client.send_source(self._uploads.source),
            "artifacts": self._uploads.artifacts,
            **self._secret_fields,
        }

    def _upload_list(self) -> str:
        """Return the workflow."""
        from coterie.features.exec.send.lists.inputs import InputPacker
        from coterie.features.exec.send.lists.submission import build_workflow, upload_list
        from coterie.lists.plan import Item

        uploads = self._uploads
        options = self._options
        subset = self.subset
        plan = subset.plan
        if subset.recipe is not None:  # digests from after the packing could be those of a later edit
            subset = replace(subset, recipe=replace(subset.recipe, files=dict(subset.recipe.files)))
        text = build_workflow(
            self._builder,
            plan,
            self._fleet,
            is_crawl=options.can_add and bool(options.crawl_options),
            may_dispatch_anywhere=self._may_dispatch_anywhere,
        )
        packer = InputPacker(uploads, self._measure_inputs()) if self._has_inputs else None
        in_tree = self._pack_source()
        items: Iterable[Item] = map(Item, subset.select(self.items))
        if packer is not None and isinstance(self.items, Chunks):
            items = packer.pack_chunks(self.items, subset.select(enumerate(self.items)))
        elif packer is not None:
            items = packer.pack_files(self._files, subset.select(self._files.names), in_tree)
        upload_list(uploads, subset, items, packer, is_scheduled=bool(options.cron))
        self._claim_name()
        if plan.record_state and self._done is not None:
            from coterie.features.exec.send.lists.schedule_record import seed_record

            seed_record(self._client, plan.record_state, self._done, uploads.scratch)
        return text

    def _claim_name(self) -> None:
        """This follows the checks of the files, so that a refused command takes no name, and precedes the seed."""
        if self._options.claims_name:
            from coterie.features.exec.send.project_name import claim_name

            self._project_id = claim_name(self._client, self._options, self._tree.root)

    @property
    def _has_inputs(self) -> bool:
        return isinstance(self.items, Chunks) or self._builder.invocation.has_input_files

    def _measure_inputs(self, in_tree: Container[str] = ()) -> int:
        if not self._has_inputs:
            return 0
        from coterie.features.exec.send.lists.inputs import measure_chunks, measure_inputs  # slow to import

        if isinstance(self.items, Chunks):
            return measure_chunks(self.items, self.subset.positions)
        names = self.subset.select(self._files.names)
        return measure_inputs(self._files, (name for name in names if name not in in_tree))

    def _divide_files(self) -> tuple[list[str], list[str]]:
        """Return the names to add to the source tree, and those that can travel separately."""
        options = self._options
        added = [*self._included, *self._files.inside] if options.cron else self._included
        removed = [] if options.cron else list(self._files.inside)
        if options.each_chunk and self._tree.contains(str(options.each_chunk)):
            removed.append(self._tree.to_name(str(options.each_chunk)))
        return added, removed

    def _pack_source(self) -> set[str]:
        """Return the files of items that are in the source tree although they could travel separately."""
        options = self._options
        added, removed = self._divide_files()
        in_tree = self._tree.pack_source(self._uploads.source, added, removed, self._uploads.blob_bytes_max)
        self._files.require_free_names(self._tree.packed, self._tree.omitted)
        refuse_missing_files(options, self._tree, self._template, self.items, set(removed))
        if self._checks:
            local = (name for name in self._tree.packed if name not in self._tree.substitutes)
            self._checks.refuse_in_files(self._tree.root / name for name in local)
            self._checks.refuse_in_files(Path(self._files.locate(name)).resolve() for name in self._files.names)
        if self._branch_files is not None:
            self._branch_files.report()
        self._send_attributes()
        if in_tree and self._done is not None and self.subset.recipe is not None:
            unwatched = b"".join(
                os.fsencode(name) + b"\0" for name in sorted(in_tree.difference(self.subset.recipe.named))
            )
            append_to_source(self._uploads.source, [(INPUTS_FILE, unwatched)])
        if self._requirements is not None:
            append_to_source(self._uploads.source, [(REQUIREMENTS_FILE, "\n".join(self._requirements).encode())])
        if self._has_repository:
            from coterie.features.exec.send.repository import send_repository  # slow to import

            has_history = not options.no_history and not self._tree.is_excluded(".git")
            send_repository(self._uploads, self._files.inside, self._branch_files, has_history=has_history)
        return in_tree

    def _send_attributes(self) -> None:
        uploads = self._uploads
        pack_attributes(self._tree, uploads.archive)
        if self._options.cron:
            append_to_source(uploads.source, [(ATTRIBUTES_FILE, uploads.archive)])
        else:
            uploads.add_artifact(ATTRIBUTES_ARTIFACT, uploads.archive)

    def _upload_seed(self) -> str:
        """Return the workflow."""
        members = self._output_seed.members if self._output_seed else []
        state = self._options.state
        if self._checks:
            self._checks.refuse_in_seed(member.path for member in members)
            state_files = list_seed(self._tree, Path(state)) if state else []
            self._checks.refuse_in_seed(self._tree.root / name for name in state_files)
        if self._output_seed and members:
            self._output_seed.upload(self._uploads)
        self._claim_name()
        if not state:
            return self._builder.build_single("", has_seed=False)
        directory = Path(state)
        has_seed = directory.is_dir() and any(directory.iterdir())
        name = self._options.name
        text = self._builder.build_single(self._tree.to_name(state), has_seed=has_seed and not name)
        if name:
            seed_named_state(self._client, name, directory if has_seed else None, str(directory), self._tree)
        elif has_seed:
            from coterie.features.exec.seed import pack_seed  # slow to import

            pack_seed(directory, self._uploads.archive, select_seed(self._tree, directory))
            self._uploads.add_artifact(SEED_ARTIFACT, self._uploads.archive)
        return text


def _was_created_by_edit(done: "DoneFile", files: InputFiles, name: str) -> bool:
    """Such a file is a result of the command, and not its input."""
    from coterie.features.exec.local.file_digests import hash_path

    return name in done.record.created and not done.record.trace(name, hash_path(files.locate(name)))


def _refuse_expanded_pattern(options: Options) -> None:
    """The shell turns an unquoted pattern into one file for the option, and further ones before the command."""
    program = options.arguments[0]
    is_data_file = os.path.isfile(program) and not os.access(program, os.X_OK)
    if is_data_file and "--" in options.arguments:
        raise UserError(f"{program} is not a program", "quote the pattern: --each-file 'scans/*.png'")


def _read_requirements(options: Options, tree: LocalTree, variables: Sequence[str]) -> list[str] | None:
    if options.requirements is None:
        return None
    from coterie.client.requirements import read_requirements

    return read_requirements(options.requirements, tree.root, Path.cwd(), variables)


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
