"""Uploads the plan and the items of a list, and builds the jobs of its dispatcher and its pilots."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from zipfile import ZIP_DEFLATED, ZipFile

from coterie.features.exec.invocation import STEP
from coterie.features.exec.options import Options
from coterie.features.exec.send.lists.subset import Subset
from coterie.features.exec.send.uploads import Uploads
from coterie.features.exec.send.workflow import CHECKOUT, JOB_MODULE, WorkflowBuilder
from coterie.formats.generated_steps import EXECUTOR_INPUT, JOBS_INPUT, SERIAL_INPUT
from coterie.lists.pilots import DISPATCHER_STEP, Fleet, build_strategy
from coterie.lists.plan import (
    ADDED_RUNS_DEFAULT,
    GROUP_ITEMS_MAX,
    SCHEDULED_ARCHIVE,
    Item,
    Plan,
    name_list,
    write_items,
    write_known_keys,
    write_plan,
)
from coterie_protocols.errors import UserError
from coterie_protocols.names import BATCH_SUFFIX, DISPATCHER_LABEL, KEEP_LABEL, PILOT_ACTION, PILOT_LABEL
from coterie_protocols.resources import parse_resource_label


def build_plan(options: Options, total: int, fleet: Fleet) -> Plan:
    """Return the plan of the whole list, whatever a record has."""
    is_grouped = options.is_grouped and total > 1
    batch_size = min(total, options.batch_size or 0)
    limit = options.max_failures
    if is_grouped and batch_size > GROUP_ITEMS_MAX:
        raise UserError(f"at most {GROUP_ITEMS_MAX:,} items can share an output directory", "lower --batch-size")
    return Plan(
        total=total,
        jobs=options.jobs or 0,
        rate=options.rate or 0.0,
        retries=options.retries,
        batch_size=batch_size,
        is_grouped=is_grouped,
        failures_max=int(limit.number) if limit and not limit.is_percentage else None,
        failures_percent=float(limit.number) if limit and limit.is_percentage else None,
        reservations=fleet.reservations,
        host_rate=options.host_rate or 0.0,
        has_outputs=bool(options.outputs),
        can_add=options.can_add,
        items_max=options.max_items or (total + ADDED_RUNS_DEFAULT if options.can_add else 0),
        record_state=(options.name or "") if options.done and options.cron else "",
    )


def upload_list(uploads: Uploads, subset: Subset, items: Iterable[Item]) -> None:
    starts: list[int] = []

    def note_starts() -> Iterator[Item]:
        last_key = None
        for position, item in enumerate(subset.complete(items)):
            if item.input_key not in (None, last_key):
                last_key = item.input_key
                starts.append(position)
            yield item

    path = uploads.scratch / "list.zip"
    with ZipFile(path, "w", ZIP_DEFLATED, compresslevel=1) as archive:
        write_items(archive, note_starts())
        write_known_keys(archive, subset.known_keys)
        write_plan(archive, replace(subset.plan, pack_starts=tuple(starts)))
        if subset.recipe is not None:
            subset.recipe.write(archive)
    uploads.attach(path, artifact=name_list(STEP), member=SCHEDULED_ARCHIVE)


def build_workflow(
    builder: WorkflowBuilder, plan: Plan, fleet: Fleet, *, is_crawl: bool, may_dispatch_anywhere: bool = False
) -> str:
    """A broken machine fails only its own pilot.

    Any list of lines may grow, but one gets more set-ups than it has items only if its options show that it `is_crawl`.
    """
    dispatcher = (replace(builder, labels=()) if may_dispatch_anywhere else builder).build_job([DISPATCHER_STEP])
    dispatcher["runs-on"] = [label for label in dispatcher["runs-on"] if not parse_resource_label(label)]
    dispatcher["runs-on"].append(DISPATCHER_LABEL)
    if plan.record_state:
        dispatcher["runs-on"].append(KEEP_LABEL)
    step = builder.build_command("executor")
    del step["run"]
    expected = plan.items_max if is_crawl else plan.total
    most = plan.items_max if plan.can_add else plan.total
    inputs = {
        JOBS_INPUT: str(min(plan.jobs or plan.reservations or expected, expected)),
        SERIAL_INPUT: str(min(plan.jobs or plan.reservations or most, most) == 1).lower(),
        EXECUTOR_INPUT: JOB_MODULE,
    }
    pilots = builder.build_job([CHECKOUT, {**step, "uses": f"{PILOT_ACTION}@v1", "with": inputs}])
    pilots["runs-on"].append(PILOT_LABEL)
    pilots["continue-on-error"] = True
    has_cheap_pilots = not builder.invocation.has_set_up and not fleet.reserves
    pilots["strategy"] = build_strategy(plan, most if has_cheap_pilots else expected, fleet)
    return builder.encode({STEP: dispatcher, STEP + BATCH_SUFFIX: pilots})
