"""Decides to which workflows a step of a migration applies, and what the user should know before it does."""

import re
from collections.abc import Iterator, Sequence

from coterie.features.migration.assessment import describe_link
from coterie.features.migration.handover import Handover
from coterie.features.migration.imports import Importer
from coterie.features.migration.other_rules import find_required_deployments, list_rule_warnings
from coterie.features.migration.state import MigrationState
from coterie.features.migration.views import MigrationStep
from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.credentials.tokens import build_token_url
from coterie_protocols.dialects import Dialect
from coterie_protocols.errors import NotFound, UserError, suggest_names
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.environment_holds import format_release_command
from coterie_protocols.workflow.authority.privileged_jobs import downloads_artifacts
from coterie_protocols.workflow.planning.inputs import DISPATCH
from coterie_protocols.workflow.secrets.secret_usage import ALL


def complete_obstacles(state: MigrationState, importer: Importer) -> None:
    """Add the obstacles that depend on the forge's settings or on other workflows."""
    for check in (check for check in state.rules or () if not state.find_providers(check)):
        for item in (state.assessments[file] for file in state.find_owners(check)):
            item.obstacles.update([_explain_unreported(check, state.dialect)] if item.is_readable else ())
    for check in (check for check in state.rules or () if check.ruleset_owner and check.source == "actions"):
        reason = f"the ruleset {check.ruleset} of {check.ruleset_owner} accepts {check.name!r} only from GitHub Actions"
        for file in state.find_providers(check):
            state.assessments[file].obstacles[reason] = "let any source provide the check in that ruleset"
    for file, item in state.assessments.items():
        if item.is_readable and (name := state.find_required_own_name(file)):
            item.obstacles[f"a rule requires its check {name!r}, which a move renames"] = "remove it from the rule"
        item.obstacles.update(_check_environments(item.usage.environments - {""}, importer))
        item.obstacles.update(find_required_deployments(state.other_rules, item.usage.environments))
    own = {file for file, item in state.assessments.items() if item.obstacles}
    for file in state.assessments.keys() - own:
        item = state.assessments[file]
        for other in sorted(own.intersection(state.find_linked([file]))):
            cause = describe_link(item, state.assessments[other]) or "other workflows link it to"
            item.obstacles[f"{cause} {other}"] = f"it can move together with {other}"


def _explain_unreported(check: RequiredCheck, dialect: Dialect) -> tuple[str, str]:
    # The name has an emoji, or an expression that Gitea leaves as it is.
    if not dialect.qualifies_check_names or "$" in check.name:
        return f"it could not report the required check {check.name!r}", "require a job with a plain `name` instead"
    return f"none of its jobs has the name of the required check {check.name!r}", "change the rule or the job's `name`"


def _check_environments(names: set[str], importer: Importer) -> Iterator[tuple[str, str]]:
    repository = importer.repository.name

    for name in sorted(importer.conflicts if ALL in names else importer.conflicts & names):
        remedy = f"set all that should apply: {format_release_command(name, repository)}"
        yield f"the environment {name} has rules both on the forge and here", remedy
    if not importer.has_environments and any(
        name == ALL or not importer.sharing.has("environment", repository, name) for name in names
    ):
        yield "the token cannot read the rules of its environments", "pass one that can read Actions, with --with-token"


def choose_workflows(state: MigrationState, step: MigrationStep, files: Sequence[str]) -> list[str]:
    """Return the workflows to which a step applies: `files` and those linked to them, or else all that qualify."""
    assessments, touched = state.assessments, state.list_touched()
    for file in files:
        if file not in assessments and file not in touched:
            raise NotFound(f"{state.repository.name} has no workflow {file}", suggest_names(file, assessments))
        if step != "undo" and file in assessments and (obstacles := assessments[file].obstacles):
            remedies = "; ".join(dict.fromkeys(obstacles.values()))
            raise UserError(f"{file} has to stay on the forge: {'; '.join(obstacles)}", remedies)
    linked = state.find_linked([file for file in files if file in assessments])
    named = list(dict.fromkeys((*files, *linked) if files else (*assessments, *touched)))
    if step == "undo":
        return [file for file in named if file in touched or state.get_mode(file) == "shadow"]
    possible = [file for file in named if file in assessments and not assessments[file].obstacles]
    if step == "shadow":
        return [file for file in possible if _may_shadow(state, file, is_named=file in files)]
    disabled, interrupted = set(state.list_disabled()).difference(files), state.list_interrupted()
    return [
        file
        for file in possible
        if file not in disabled
        and (state.get_mode(file) != "moved" or state.forge_states.get(file) == "active" or file in interrupted)
    ]


def _may_shadow(state: MigrationState, file: str, *, is_named: bool) -> bool:
    """Shadowing stops a workflow's real runs here, so the forge must be known to run it."""
    mode, forge_state = state.get_mode(file), state.forge_states.get_effective(file)
    return mode != "moved" and (forge_state == "active" or (forge_state == "unknown" and (is_named or mode != "run")))


def list_staying(state: MigrationState) -> list[str]:
    """Return the workflows that have to stay on the forge, but also run here, unless a branch rule relies on that."""
    return [
        file
        for file, item in state.assessments.items()
        if item.obstacles
        and (state.get_mode(file), state.forge_states.get_effective(file)) == ("run", "active")
        and not state.find_required_own_name(file)
    ]


def list_move_warnings(handover: Handover) -> Iterator[str]:
    state, chosen = handover.state, [handover.state.assessments[file] for file in handover.files]
    unknown = [file for file in handover.files if state.forge_states.get(file) == "unknown"]
    if unknown and not state.dialect.has_workflow_states:
        yield (
            f"the forge's API can neither show nor change whether it runs {', '.join(unknown)}: disable them on its "
            "Actions page before the move, and use -w to leave out any that should not run at all"
        )
    if disabled := [file for file in state.list_disabled() if state.get_mode(file) != "run"]:
        if named := ", ".join(file for file in disabled if file in handover.files):
            yield f"these workflows are disabled on the forge, and will start running here: {named}"
        if others := ", ".join(file for file in disabled if file not in handover.files):
            yield f"these workflows are disabled on the forge, and move only if you name them with -w: {others}"
    if handover.list_bound():
        url = build_token_url(state.repository.server_url, state.repository.full_name, administration="write")
        yield (
            "the move changes the source of a required check, which takes write access to Administration; an "
            "administrator's `gh auth login` has it; if your App lacks it, add it under Permissions in the App's "
            f"settings; or use this token: {url}"
        )
    for item in chosen:
        if any(downloads_artifacts(called.files[called.plan.file]) for called, _ in item.planned_jobs):
            yield (
                f"{item.file} downloads artifacts, and finds only those of its runs here, and only with "
                "`github.token`; to continue from the forge's earlier runs, see docs/guides/earlier-runs.md"
            )
        if item.pushes_without_permission and not (item.has_own_secrets or handover.grants_write):
            yield (
                f"{item.file} pushes, but its token would be read-only; give it `permissions: {{contents: write}}`, "
                "or use: coterie repository add --default-permissions write"
            )
    checking = [item.file for item in chosen if any(trigger.event == "pull_request" for trigger in item.triggers)]
    if checking and not _can_run_forks(handover.sync.replica):
        yield (
            f"no machine accepts untrusted code, so pull requests from forks and Dependabot would wait for "
            f"{', '.join(checking)}; on a machine that runs jobs, see: coterie doctor"
        )
    yield from list_rule_warnings(state.other_rules)
    yield from _list_dispatch_warnings(handover)
    if state.rules is None:
        yield "the token cannot read the branch rules, so check that none is bound to the forge's Actions"


def _can_run_forks(replica: ReplicaQueries) -> bool:
    policies = map(replica.capacity.get_policy, replica.members.find_with_role("work"))
    return any(policy.untrusted and policy.sandbox_gap in ("", "containers") for policy in policies)


def _list_dispatch_warnings(handover: Handover) -> Iterator[str]:
    """A job's token dispatches only the workflows on its own side, so name the pairs that this move separates."""
    assessments = handover.state.assessments
    here = {file for file in assessments if file in handover.files or handover.state.get_mode(file) == "run"}
    targets = [file for file, item in assessments.items() if any(it.event == DISPATCH for it in item.triggers)]
    for file, assessment in assessments.items():
        texts = {called.files[called.plan.file] for called, _ in assessment.planned_jobs}
        words = set(re.findall(r"[\w./-]+", " ".join(texts)))
        for target in sorted(words.intersection(targets)):
            if target in handover.files and file not in here:
                problem = f"{file} stays on the forge, and cannot dispatch {target} from there"
            elif file in handover.files and target not in here:
                problem = f"{target} stays on the forge, where the token of {file} cannot dispatch it"
            else:
                continue
            yield f"{problem}; if it does, leave both there"
