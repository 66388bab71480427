"""Plan the tasks of one job, one per matrix combination, with their names, labels and limits."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from coterie_protocols.names import CONTAINERS_LABEL, GROUP_CHARS_MAX, IMAGE_PREFIX, LABELS_MAX, PENDING_MAX
from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.expressions.template import OPEN
from coterie_protocols.workflow.expressions.values import format_unexpected, to_boolean, to_text
from coterie_protocols.workflow.model import Concurrency, Expr, Json, PlannedJob, Strategy
from coterie_protocols.workflow.planning.matrix import MatrixCombination, MatrixError, expand_matrix
from coterie_protocols.workflow.planning.state_names import evaluate_state_name
from coterie_protocols.workflow.planning.static_contexts import build_strategy_context
from coterie_protocols.workflow.planning.static_values import EvaluationFailed, NeedsUnavailable, StaticEvaluator
from coterie_protocols.workflow.syntax import availability
from coterie_protocols.workflow.syntax.node_values import has_expression
from coterie_protocols.workflow.syntax.parser import JobFile
from coterie_protocols.workflow.syntax.tags import strip_routing_tags
from coterie_protocols.workflow.syntax.yaml_nodes import Node, descend

NAME_CHARS_MAX: Final = 100
ID_CHARS_MAX: Final = 200
LABEL_CHARS_MAX: Final = 256
DEFERRED: Final = "..."
"""The placeholder for the matrix values in the id of a deferred job."""

_EVALUATED_KEYS: Final = (
    *("strategy", "runs-on", "name", "timeout-minutes", "continue-on-error", "concurrency", "environment"),
)
_OPTIONAL_EVALUATED_KEYS: Final = frozenset({"concurrency", "environment"})
_NO_MATRIX: Final = (MatrixCombination({}, ()),)


@dataclass(frozen=True, slots=True)
class Dependencies:
    """The dependencies of a job: the ids of the tasks that it waits for, the keys of their jobs, and its stage."""

    needs: tuple[str, ...] = ()
    needs_jobs: tuple[str, ...] = ()
    stage: int = 0


def plan_matrix_jobs(
    diagnostics: Diagnostics, job: JobFile, dependencies: Dependencies, contexts: Mapping[str, Json]
) -> tuple[PlannedJob, ...]:
    """Return the tasks of `job` and report problems to `diagnostics`. A job that cannot be planned has no tasks.

    `contexts` contains `github`, `inputs` and `vars`. It also contains `needs` once the job's dependencies have
    finished. Until then, the job is planned as a single deferred task if it uses the `needs` context or if its
    expressions evaluate to invalid values. A job with invalid values may still be skipped by its `if`. If it is not
    skipped, only this job fails.
    """
    job_diagnostics = Diagnostics("")
    planner = _MatrixJobPlanner(job_diagnostics, job, dependencies, contexts)
    try:
        tasks = planner.plan_all()
    except NeedsUnavailable:
        tasks = (planner.plan_deferred(),)
    except EvaluationFailed:
        if "needs" not in contexts and any(
            has_expression(job.nodes[key]) for key in _EVALUATED_KEYS if key in job.nodes
        ):
            for problem in (reported for reported in job_diagnostics.problems if reported.severity == "error"):
                diagnostics.warning(
                    problem.position, f"job '{job.key}' will fail unless it is skipped: {problem.message}"
                )
            return (planner.plan_deferred(),)
        tasks = ()
    for problem in job_diagnostics.problems:
        diagnostics.add(problem)
    return tasks


class _MatrixJobPlanner:
    def __init__(
        self, diagnostics: Diagnostics, job: JobFile, dependencies: Dependencies, contexts: Mapping[str, Json]
    ) -> None:
        self._diagnostics = diagnostics
        self._job = job
        self._dependencies = dependencies
        self._contexts = contexts
        self._ids: set[str] = set()

    def plan_deferred(self) -> PlannedJob:
        job = self._job
        name = job.name if job.name and OPEN not in job.name else job.key
        return replace(
            self._build_job(MatrixCombination({}, (DEFERRED,)), Strategy(), name, ()),
            timeout_minutes=job.timeout_minutes,
            continue_on_error=job.continue_on_error,
            concurrency=self._evaluate_common_concurrency(),
            deferred=True,
        )

    def _evaluate_common_concurrency(self) -> Concurrency | None:
        """Return the group of a deferred job if it is already known. Errors are reported when the job is expanded."""
        static = StaticEvaluator(Diagnostics(""), availability.MATRIX_JOB, self._contexts, ("matrix", "strategy"))
        try:
            return self._evaluate_concurrency(static)
        except (NeedsUnavailable, EvaluationFailed):
            return None

    def plan_all(self) -> tuple[PlannedJob, ...]:
        strategy, combinations = self._evaluate_strategy()
        return tuple(
            self._plan_combination(combination, replace(strategy, job_index=index) if index else strategy)
            for index, combination in enumerate(combinations)
        )

    def _evaluate_strategy(self) -> tuple[Strategy, tuple[MatrixCombination, ...]]:
        node = self._job.nodes.get("strategy")
        if node is None:
            return Strategy(), _NO_MATRIX
        value = StaticEvaluator(self._diagnostics, availability.STRATEGY, self._contexts).evaluate_node(node)
        if not isinstance(value, dict):
            raise self._report_error("strategy", format_unexpected(value))
        fail_fast, parallel = value.get("fail-fast", True), value.get("max-parallel", 0)
        if not isinstance(fail_fast, bool):
            raise self._report_error("strategy", format_unexpected(fail_fast))
        if not isinstance(parallel, int | float) or isinstance(parallel, bool) or not 0 <= parallel < math.inf:
            raise self._report_error("strategy", format_unexpected(parallel))
        combinations = self._expand(node, value["matrix"]) if "matrix" in value else _NO_MATRIX
        return Strategy(fail_fast, 0, len(combinations), int(parallel)), combinations

    def _expand(self, node: Node, matrix: Json) -> tuple[MatrixCombination, ...]:
        try:
            combinations = expand_matrix(matrix)
        except MatrixError as problem:
            self._diagnostics.error(descend(node, ("matrix", *problem.path)), str(problem))
            raise EvaluationFailed from None
        if not combinations:
            self._diagnostics.warning(
                descend(node, ("matrix",)),
                "the matrix excludes all combinations, so the job runs once without a matrix",
            )
        return combinations or _NO_MATRIX

    def _plan_combination(self, combination: MatrixCombination, strategy: Strategy) -> PlannedJob:
        contexts = {
            **self._contexts,
            "matrix": dict(combination.values) or None,
            "strategy": build_strategy_context(strategy),
        }
        static = StaticEvaluator(self._diagnostics, availability.MATRIX_JOB, contexts)
        job = self._job
        labels = self._evaluate_labels(static, job.nodes.get("runs-on"))
        if self._needs_container_engine(static):
            labels = self._check_labels(tuple(dict.fromkeys((*labels, CONTAINERS_LABEL))))
        planned_job = self._build_job(combination, strategy, self._evaluate_name(static, combination), labels)
        if state := evaluate_state_name(static, job):
            planned_job = replace(planned_job, state=state)
        if (
            job.timeout_minutes is None
            and job.continue_on_error is False
            and not _OPTIONAL_EVALUATED_KEYS.intersection(job.nodes)
        ):
            return planned_job
        return replace(
            planned_job,
            timeout_minutes=self._evaluate_timeout(static),
            continue_on_error=self._evaluate_continue_on_error(static),
            concurrency=self._evaluate_concurrency(static),
            environment=self._evaluate_string(static, "environment", job.environment),
        )

    def _build_job(
        self, combination: MatrixCombination, strategy: Strategy, name: str, labels: tuple[str, ...]
    ) -> PlannedJob:
        job, dependencies = self._job, self._dependencies
        return PlannedJob(
            id=self._make_unique_id(_format_title(job.key, combination.segments, ID_CHARS_MAX)),
            job=job.key,
            name=name,
            position=job.position,
            needs=dependencies.needs,
            needs_jobs=dependencies.needs_jobs,
            labels=labels,
            stage=dependencies.stage,
            steps=job.steps,
            if_=job.if_,
            env=job.env,
            defaults=job.defaults,
            outputs=job.outputs,
            matrix=combination.values,
            strategy=strategy,
            call=job.call,
            container=job.container,
            services=job.services,
            environment_url=job.environment_url,
            is_deployment=job.is_deployment,
        )

    def _make_unique_id(self, title: str) -> str:
        candidate, attempt = title, 1
        while candidate in self._ids:
            attempt += 1
            candidate = f"{title} #{attempt}"
        self._ids.add(candidate)
        return candidate

    def _evaluate_name(self, static: StaticEvaluator, combination: MatrixCombination) -> str:
        """Return the display name. A template is evaluated; a plain name is followed by the matrix values."""
        name = self._job.name
        if name and OPEN in name:
            evaluated = self._evaluate_string(static, "name", name)
            if evaluated:
                return evaluated
            name = None
        return _format_title(name or self._job.key, combination.segments, NAME_CHARS_MAX)

    def _evaluate_labels(self, static: StaticEvaluator, node: Node | None) -> tuple[str, ...]:
        """Return the labels in lower case, since they are case-insensitive. A reusable workflow call has none."""
        if node is None:
            return ()
        value = static.evaluate_node(node)
        if isinstance(value, dict):
            if "group" in value:
                self._diagnostics.warning(node, "runner groups are not supported; only 'labels' selects a machine")
            value = value.get("labels", [])
        elif value == []:
            value = ""
        items = value if isinstance(value, list) else [value]
        labels = [to_text(item).strip().lower() for item in items if not isinstance(item, list | dict)]
        if len(labels) != len(items) or not all(labels):
            raise self._report_error("runs-on", "'runs-on' must be a label or a list of labels")
        return self._check_labels(strip_routing_tags(dict.fromkeys(labels)))

    def _check_labels(self, labels: tuple[str, ...]) -> tuple[str, ...]:
        if len(labels) > LABELS_MAX or any(len(label) > LABEL_CHARS_MAX for label in labels):
            message = f"a job can require at most {LABELS_MAX} labels of up to {LABEL_CHARS_MAX} characters each"
            raise self._report_error("runs-on", message)
        return labels

    def _needs_container_engine(self, static: StaticEvaluator) -> bool:
        """Return whether the job needs a container engine. Images that evaluate to an empty string are ignored."""
        job = self._job
        if any(step.uses and step.uses.lower().startswith(IMAGE_PREFIX) for step in job.steps):
            return True
        containers = [("container", job.container), *(("services", service) for service in job.services.values())]
        return any(
            container is not None and self._has_image(static, key, container.image) for key, container in containers
        )

    def _has_image(self, static: StaticEvaluator, key: str, image: str) -> bool:
        try:
            return bool(static.evaluate_template(image, self._job.nodes[key]))
        except NeedsUnavailable:
            return True

    def _evaluate_timeout(self, static: StaticEvaluator) -> float | Expr | None:
        value = self._job.timeout_minutes
        try:
            result = self._evaluate_scalar(static, "timeout-minutes", value)
        except NeedsUnavailable:
            return value
        if result is None or (isinstance(result, int | float) and not isinstance(result, bool)):
            return result if result and 0 < result < math.inf else None
        raise self._report_error("timeout-minutes", format_unexpected(result))

    def _evaluate_continue_on_error(self, static: StaticEvaluator) -> bool | Expr:
        value = self._job.continue_on_error
        try:
            result = self._evaluate_scalar(static, "continue-on-error", value)
        except NeedsUnavailable:
            return value
        if isinstance(result, bool):
            return result
        raise self._report_error("continue-on-error", format_unexpected(result))

    def _evaluate_scalar(self, static: StaticEvaluator, key: str, value: float | Expr | None) -> Json:
        return static.evaluate_expression(value.source, self._job.nodes[key]) if isinstance(value, Expr) else value

    def _evaluate_concurrency(self, static: StaticEvaluator) -> Concurrency | None:
        node = self._job.nodes.get("concurrency")
        return None if node is None else evaluate_concurrency(static, node)

    def _evaluate_string(self, static: StaticEvaluator, key: str, text: str | None) -> str | None:
        return None if text is None else to_text(static.evaluate_template(text, self._job.nodes[key])) or None

    def _report_error(self, key: str, message: str) -> EvaluationFailed:
        self._diagnostics.error(self._job.nodes[key], message)
        return EvaluationFailed()


def evaluate_concurrency(static: StaticEvaluator, node: Node) -> Concurrency | None:
    """Evaluate `concurrency`. Return None if the group name is empty.

    Raise EvaluationFailed if it is invalid, and NeedsUnavailable if it depends on unfinished jobs.
    """
    value = static.evaluate_node(node)
    settings = value if isinstance(value, dict) else {"group": value}
    group = to_text(settings.get("group"))
    if not group:
        static.warn(node, "Concurrency group name cannot be empty: GitHub does not run this without a group name")
    if len(group) > GROUP_CHARS_MAX:
        raise static.report_error(node, f"Concurrency group name must be less than {GROUP_CHARS_MAX} characters")
    pending = PENDING_MAX if settings.get("queue") == "max" else 1
    return Concurrency(group, to_boolean(settings.get("cancel-in-progress")), pending) if group else None


def _format_title(name: str, segments: tuple[str, ...], chars_max: int) -> str:
    title = f"{name} ({', '.join(segments)})" if segments else name
    return title if len(title) <= chars_max else title[: chars_max - 3] + "..."
