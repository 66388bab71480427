"""Uploads the files of a command, and builds the request that submits or registers it."""

import os
import shlex
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coterie.actions.source.value_files import DEFAULT_VALUE_FILES
from coterie.cli.render.output import print_message
from coterie.cli.runs.recorded_names import fetch_recorded_names
from coterie.cli.workflow.git_facts import read_git_facts
from coterie.cli.workflow.job_options import read_environment
from coterie.client.calls.client import Client
from coterie.features.exec.invocation import (
    PLACEHOLDER,
    SEED_ARTIFACT,
    Invocation,
    name_workflow_file,
)
from coterie.features.exec.items import read_items, require_item_count
from coterie.features.exec.machines import count_slots, explain_batches, name_outdated, resolve_labels, select_machines
from coterie.features.exec.options import Options, is_within
from coterie.features.exec.standard_input import upload_stdin
from coterie.features.exec.tree import LocalTree
from coterie.features.exec.uploads import Uploads
from coterie.features.exec.workflow import WorkflowBuilder
from coterie_protocols.errors import UserError, format_truncated_list
from coterie_protocols.resources import parse_request

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument


class Submission:
    """The constructor checks what it can before anything is uploaded. It and the methods raise UserError or OSError."""

    def __init__(self, client: Client, options: Options, scratch: Path) -> None:
        self._client = client
        self._options = options
        self._tree = LocalTree(options.outputs, options.state)
        self._uploads = Uploads(client, self._tree, scratch)
        self._included = self._tree.match_files("--include", options.include)
        self._files = self._tree.match_files("--each-file", options.each_file)
        require_item_count(self._files)
        _refuse_expanded_pattern(options)
        _warn_about_inline_code(options)
        self.items = list(map(self._tree.to_item, self._files)) if options.each is None else read_items(options.each)
        members = client.members()["members"]
        labels = resolve_labels(members, options.on)
        machines = select_machines(members, labels, options.on)
        self._slots = count_slots(machines, labels)
        self._outdated = name_outdated(machines)
        self._machine_count = len(machines)
        self._batch_reason = explain_batches(members, machines)
        _check_release(options, self._outdated)
        if options.max_failures:
            self.require_queue("--max-failures")
        _warn_about_discarded_state(options)
        self._secret_fields = _read_secrets(client, options.secret)
        secrets = [text.partition("=")[0] for text in options.secret]
        self._builder = WorkflowBuilder(
            self._build_invocation(), labels, secrets, options.name or "", _read_crons(options)
        )

    def require_queue(self, option: str) -> None:
        if not self._options.has_items:
            raise UserError(f"{option} cannot be used to wait for one command", "add --each or --each-file, or omit it")
        if self._batch_reason:
            raise UserError(f"{option} cannot be used, because {self._batch_reason}", "upgrade, or omit it")

    def _build_invocation(self) -> Invocation:
        options = self._options
        env = read_environment(options.env, ())
        if "" in env:
            raise UserError("--env has no name", "use --env NAME=value")
        return Invocation(
            arguments=options.arguments,
            directory=self._tree.to_name("."),
            env=env,
            setup=options.setup or "",
            outputs=options.outputs,
            retries=options.retries,
            timeout_s=options.timeout,
            rate=options.rate or 0.0,
            has_input_files=bool(self._files) and not options.cron,
            state="" if self._outdated else options.state or "",
            has_stdin=options.stdin,
        )

    def upload(self) -> dict[str, Any]:
        if not self._options.has_items:
            self._pack_source()
            text = self._upload_seed()
        else:
            text = self._upload_batches() if self._batch_reason else self._upload_list()
        if self._options.stdin:
            self._uploads.artifacts.update(upload_stdin(self._client, self._uploads.scratch))
        git = read_git_facts(Path.cwd(), lambda: fetch_recorded_names(self._client))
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
        from coterie.features.exec.lists.inputs import InputPacker, measure_inputs
        from coterie.features.exec.lists.submission import Fleet, build_plan, build_workflow, upload_list
        from coterie.features.items.plan import Item

        uploads = self._uploads
        fleet = Fleet(self._machine_count, self._slots, reserves=bool(parse_request(self._builder.labels)))
        plan = build_plan(self._options, len(self.items), fleet)
        text = build_workflow(self._builder, plan, fleet)
        has_inputs = self._builder.invocation.has_input_files
        packer = InputPacker(uploads, measure_inputs(self._tree, self._files)) if has_inputs else None
        in_tree = self._pack_source()
        items = packer.pack(self._files, in_tree) if packer else map(Item, self.items)
        upload_list(uploads, plan, items, packer, is_scheduled=bool(self._options.cron))
        return text

    def _upload_batches(self) -> str:
        """Return the workflow."""
        from coterie.features.exec.batches.submission import upload_batches

        self._pack_source()
        return upload_batches(self._uploads, self._builder, self._options, list(self.items), self._files, self._slots)

    def _pack_source(self) -> set[str]:
        """Return the files of items that are in the source tree although they could travel separately."""
        if self._options.cron:
            return self._tree.pack_source(self._uploads.source, [*self._included, *self._files], ())
        return self._tree.pack_source(self._uploads.source, self._included, self._files)

    def _upload_seed(self) -> str:
        """Return the workflow."""
        state = self._options.state
        if not state:
            return self._builder.build_single("", has_seed=False)
        directory = Path(state)
        has_seed = directory.is_dir() and any(directory.iterdir())
        name = self._options.name
        text = self._builder.build_single(self._tree.to_name(state), has_seed=has_seed and not name)
        if name:
            _seed_named_state(self._client, name, directory if has_seed else None)
        elif has_seed:
            _warn_about_private_seed(directory)
            self._pack_seed(state)
            self._uploads.add_artifact(SEED_ARTIFACT, self._uploads.archive)
        return text

    def _pack_seed(self, state: str) -> None:
        from coterie.features.exec.seed import pack_seed  # slow to import

        if self._outdated:
            self._tree.pack_files(self._uploads.archive, self._tree.list_files(state))
        else:
            pack_seed(Path(state), self._uploads.archive)


def _check_release(options: Options, outdated: str) -> None:
    if not outdated:
        return
    problem = f"the machines that can run this now have a release before 0.7.0: {outdated}"
    if options.stdin:
        raise UserError(f"--stdin cannot be used, because {problem}", "upgrade one of them, or put the input in a file")
    if options.state:
        print_message(f"warning: {problem}")
        print_message("a stop loses the command's earlier output, and what it saves at shutdown; upgrade one of them")


def _warn_about_private_seed(seed: Path) -> None:
    """Unlike the source tree, a state travels whole: a program could not continue from a part of it."""
    names = {*DEFAULT_VALUE_FILES, ".git"}
    if private := sorted(str(path) for path in seed.rglob(".*") if path.name in names):
        print_message(f"warning: every machine can read all of the state, including {format_truncated_list(private)}")


def _warn_about_discarded_state(options: Options) -> None:
    state = options.state
    if not state or options.name or is_within(state, options.outputs):
        return
    rest = ", apart from its --output," if any(is_within(name, [state]) for name in options.outputs) else ""
    print_message(
        f"warning: the state {state}{rest} is deleted when the command succeeds; "
        f"add --output {shlex.quote(state)} to get it back, or --name NAME to keep it for the next run"
    )


def _refuse_expanded_pattern(options: Options) -> None:
    """The shell turns an unquoted pattern into one file for the option, and further ones before the command."""
    program = options.arguments[0]
    is_data_file = os.path.isfile(program) and not os.access(program, os.X_OK)
    if is_data_file and "--" in options.arguments:
        raise UserError(f"{program} is not a program", "quote the pattern: --each-file 'scans/*.png'")


def _warn_about_inline_code(options: Options) -> None:
    """Only a shell's script is refused, because these options mean other things to other programs."""
    for option, value in pairwise(options.arguments if options.has_items else ()):
        if option in ("-c", "-e") and PLACEHOLDER.search(value) and not PLACEHOLDER.fullmatch(value):
            print_message(
                f"warning: each item replaces the placeholder in the value of {option}; "
                "if that is code, pass the item as a separate argument"
            )


def _seed_named_state(client: Client, name: str, seed: Path | None) -> None:
    existing: NamedStateDocument = client.get("/v1/state", name=name)
    if existing["versions"] or existing["writer"]:
        unused = f", so the local {seed} is not used" if seed else ""
        print_message(f"the state {name} exists, and will be restored{unused}")
    elif seed is None:
        print_message(f"the state {name} is new, and starts empty")
    else:
        from coterie.features.state.named.directories import upload_directory

        _warn_about_private_seed(seed)
        upload_directory(client, {"name": name, "only_if_new": True}, seed)
        print_message(f"the state {name} is new, and starts from the local {seed}")


def _read_crons(options: Options) -> Sequence[str]:
    if options.cron is None:
        return ()
    from coterie.client.schedule import parse_schedule

    return parse_schedule({"cron": options.cron}).crons


def _read_secrets(client: Client, texts: Sequence[str]) -> dict[str, object]:
    """Return the request's fields. A secret that is stored needs no value."""
    if not texts:
        return {}
    from coterie.actions.source.git.repository_names import find_repository_names
    from coterie.cli.cluster.secrets import filter_by_repository
    from coterie.cli.workflow.secret_options import read_value_options

    repositories = find_repository_names(Path.cwd())
    entries = filter_by_repository(client.list_values("secret")["values"], repositories)
    stored = {entry["name"] for entry in entries if not entry["environment"]}
    supplied = [text for text in texts if text in os.environ or text.upper() not in stored]
    return {"secrets": dict(read_value_options(supplied, (), (), ()).secrets), "repositories": repositories}
