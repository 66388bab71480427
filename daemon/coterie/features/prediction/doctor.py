"""The checks of `coterie doctor` for containers, and for the workflows of the repository in the current directory."""

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.app.local.standalone_settings import LocalLabels
from coterie.app.runner_settings import build_runner_settings, detect_container_engine
from coterie.cli.admin.doctor_machine import Check
from coterie.cli.cluster.secret_scopes import find_added_name, format_scope_options
from coterie.cli.cluster.secrets import find_host_type
from coterie.cli.options import find_workflows_dir
from coterie.client.calls.client import Client
from coterie.client.calls.connection import OptionalRoute
from coterie.client.stored_values import filter_by_repository
from coterie.features.prediction.container_probe import probe_containers
from coterie.features.prediction.machine import Machine, get_search_path
from coterie.features.prediction.preflight import Capabilities, InspectedJob, find_obstacles, find_undelivered_events
from coterie.formats.documents import MemberDocument
from coterie.formats.humanize import format_names
from coterie.settings.settings import Settings
from coterie.source.git.repository_names import find_repository_names
from coterie.system.input_files import read_workflow_text
from coterie_protocols.errors import UserError
from coterie_protocols.resources import Resources, parse_resource_label
from coterie_protocols.runner_labels import resolve_provider_label
from coterie_protocols.workflow.model import PlannedJob, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.secret_usage import find_secret_usage, list_unset_secrets
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME

if TYPE_CHECKING:
    from coterie.features.oidc.documents import OidcDocument


def check_container_engine(settings: Settings) -> Check:
    """Run a job in a container. Only jobs that use containers need an engine."""
    if settings.container_engine == "none":
        return Check("containers", "ok", "disabled by container_engine")
    try:
        engine = detect_container_engine(settings)
        runner_settings = build_runner_settings(settings)
        machine = Machine(runner_settings, get_search_path(runner_settings))
        problem = probe_containers(machine)
    except UserError as error:
        return Check("containers", "warn", error.message, f"for jobs that need containers, {error.hint}")
    if problem:
        fix = "for jobs that need containers, check the requirements in docs/guides/docker.md"
        return Check("containers", "warn", f"{engine} does not work in jobs: {problem}", fix)
    if machine.is_sandboxed and (remedy := machine.job_engine_remedy):
        return Check("containers", "warn", f"{engine}, but sandboxed steps cannot use Docker", remedy)
    return Check("containers", "ok", engine)


def check_workflows(settings: Settings, client: Client | None) -> Iterator[Check]:
    """Report what will not work on the coterie or, if `client` is None, in local runs. Nothing is downloaded."""
    directory = find_workflows_dir()
    files = sorted(file for file in directory.iterdir() if file.suffix in (".yml", ".yaml")) if directory else []
    if directory is None or not files:
        return
    checks: list[Check] = []
    jobs: list[InspectedJob] = []
    texts: list[str] = []
    for file in files:
        try:
            text = read_workflow_text(file)
            jobs += _list_jobs(file, text)
            texts.append(text)
        except UserError as error:
            checks.append(Check("workflow", "warn", error.message.partition("\n")[0], f"see: coterie run {file} -n"))
    secrets = _list_secrets(client, directory)
    capabilities = _find_capabilities(settings, client, directory, has_token=TOKEN_NAME in secrets)
    plans = {job.submission.plan.file: job.submission.plan for job in jobs}.values()
    for obstacle in (*find_obstacles(jobs, capabilities, directory.parent.parent), *find_undelivered_events(plans)):
        checks.append(Check(f"workflow {obstacle.kind}", "warn", obstacle.problem, obstacle.fix))
    host_type = find_host_type(client, directory) if client else ""
    if missing := sorted(list_unset_secrets(find_secret_usage(texts).secrets, secrets, host_type)):
        command = f"coterie run --secret {missing[0]}"
        if client:
            names = find_repository_names(directory)
            repository = find_added_name(client, names) or next(iter(names), "")
            command = f"coterie secret set {missing[0]}{format_scope_options('', repository)}"
        problem = f"secrets that are used but not set: {format_names(missing)}"
        checks.append(Check("workflow secret", "warn", problem, f"set each one, as in: {command}"))
    yield from checks or [Check("workflows", "ok", f"no obstacles found in {directory}")]


def _list_jobs(file: Path, text: str) -> list[InspectedJob]:
    plan = plan_workflow(file.name, text, event=None, require_inputs=False)
    submission = Submission(plan, plan.events[0], {}, {}, RunMetadata(), {file.name: text})
    return [InspectedJob(f"{file.name}/{job.job}", job, submission, has_event=False) for job in plan.jobs]


def _list_secrets(client: Client | None, directory: Path) -> set[str]:
    stored = client.list_values("secret")["values"] if client else []
    return {entry["name"] for entry in filter_by_repository(stored, find_repository_names(directory))}


def _find_capabilities(settings: Settings, client: Client | None, directory: Path, has_token: bool) -> Capabilities:
    runner_settings = build_runner_settings(settings)
    is_added = client is not None and bool(find_added_name(client, find_repository_names(directory)))
    token_fix = "add the repository with `coterie repository add`, or set the secret GITHUB_TOKEN"
    identity_fix = "add the repository with `coterie repository add`, and run `coterie oidc --enable`"
    return Capabilities(
        find_missing_labels=(
            LocalLabels((), settings.container_engine).find_missing
            if client is None
            else partial(_find_unoffered, client.members()["members"])
        ),
        skips_other_platforms=is_added if settings.skip_other_platforms is None else settings.skip_other_platforms,
        skipped_actions=settings.skip_actions,
        machine=Machine(runner_settings, get_search_path(runner_settings)),
        label_fix="add {} to `labels` in the coterie.yaml of a suitable machine",
        token_fix="" if has_token or is_added else token_fix,
        identity_fix="" if client is not None and is_added and _has_signer(client) else identity_fix,
    )


def _find_unoffered(members: Sequence[MemberDocument], job: PlannedJob) -> list[str]:
    """Return the labels that the most suitable member lacks."""
    return min(([label for label in job.labels if not _offers(member, label)] for member in members), key=len)


def _offers(member: MemberDocument, label: str) -> bool:
    capacity, request = member.get("capacity"), parse_resource_label(label)
    is_listed = label in member["labels"] or resolve_provider_label(label) in member["labels"]
    if is_listed or not capacity or not request:
        return is_listed
    millicpus = round(1000 * capacity["job_cpus"])
    return request.fits_in(Resources(millicpus, capacity["job_memory"], capacity["disk_free"], len(capacity["gpus"])))


def _has_signer(client: Client) -> bool:
    with OptionalRoute():
        document: OidcDocument = client.get("/v1/oidc")
        return bool(document["keys"])
    return False
