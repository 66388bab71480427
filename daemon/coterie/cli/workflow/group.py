"""`coterie workflow`: the list of its commands, which are in the files beside this one."""

import click

from coterie.cli.lazy import LazyGroup

COMMANDS = {
    "Right here, without a daemon": {
        "run": ("coterie.cli.workflow.run:run", "Run FILE right here, without a daemon."),
        "plan": (
            "coterie.cli.workflow.plan:plan",
            "Show what a run of FILE would do.",
        ),
        "tags": (
            "coterie.cli.workflow.tags:tags",
            "Say which workflows run peer to peer, which on GitHub, and why.",
        ),
    },
    "On the coterie": {
        "submit": ("coterie.cli.workflow.submit:submit", "Submit a run of the workflow FILE."),
        "list": ("coterie.cli.workflow.listing:list_", "List runs, the newest first."),
        "status": (
            "coterie.cli.workflow.status:status",
            "Show one run with its jobs, or one execution with its steps.",
        ),
        "watch": ("coterie.cli.workflow.watch:watch", "Follow RUN to its end; the exit code is its result."),
        "logs": ("coterie.cli.workflow.logs:logs", "Print the output of JOB in RUN, or of all its jobs."),
        "explain": (
            "coterie.cli.workflow.explain:explain",
            "Explain why steps wait, were skipped or retried, or failed.",
        ),
        "cancel": ("coterie.cli.workflow.control:cancel", "Cancel a run."),
        "approve": (
            "coterie.cli.workflow.control:approve",
            "Approve or reject the jobs of RUN that wait for this machine.",
        ),
        "rerun": (
            "coterie.cli.workflow.rerun:rerun",
            "Run an ended RUN again, as a new run.",
        ),
        "keep": (
            "coterie.cli.workflow.control:keep",
            "Keep the files of RUN for good, on all machines that have them.",
        ),
        "artifacts": (
            "coterie.cli.workflow.artifacts:artifacts",
            "List the artifacts that the jobs of RUN uploaded.",
        ),
        "download": (
            "coterie.cli.workflow.artifacts:download",
            "Download the artifact NAME of RUN, or all its artifacts.",
        ),
        "summary": (
            "coterie.cli.workflow.logs:summary",
            "Show what the steps of RUN, or of one JOB, wrote to GITHUB_STEP_SUMMARY.",
        ),
    },
    "What starts by itself": {
        "register": ("coterie.cli.workflow.register:register", "Start the workflow FILE by its schedule and events."),
        "registered": ("coterie.cli.workflow.registrations:registered", "List the workflows that start by themselves."),
        "unregister": (
            "coterie.cli.workflow.registrations:unregister",
            "Stop starting the workflow NAME by its schedule and events.",
        ),
        "trigger": (
            "coterie.cli.workflow.trigger:trigger",
            "Start every workflow that listens to EVENT.",
        ),
    },
    "Executions: runs of `coterie: 1` files on this machine": {
        "answer": ("coterie.cli.workflow.answer:answer", "Answer the `input` step STEP of an execution."),
        "signal": ("coterie.cli.workflow.control:signal", "Send the signal NAME to an execution."),
        "pause": (
            "coterie.cli.workflow.control:pause",
            "Pause an execution: running steps go on, and no others start.",
        ),
        "resume": ("coterie.cli.workflow.control:resume", "Resume a paused execution."),
        "retry": (
            "coterie.cli.workflow.control:retry",
            "Retry STEP of an execution, or all that failed or were cancelled.",
        ),
        "skip": (
            "coterie.cli.workflow.control:skip",
            "Skip STEP of an execution: it counts as done, without a result.",
        ),
        "timeline": (
            "coterie.cli.workflow.metrics:timeline",
            "Show when each step of an execution waited, ran and ended.",
        ),
        "metrics": (
            "coterie.cli.workflow.metrics:metrics",
            "Show the durations, waits, retries and parallelism of an execution.",
        ),
        "schema": ("coterie.cli.workflow.plan:schema", "Print the JSON Schema of `coterie: 1` files."),
    },
}
SYNONYMS = {
    "ps": "list",
    "ls": "list",
    "view": "status",
    "inspect": "status",
    "wait": "watch",
    "kill": "cancel",
    "validate": "plan",
}
"""The names that other tools use for these commands."""


@click.group("workflow", cls=LazyGroup, where=COMMANDS, synonyms=SYNONYMS)
def workflow() -> None:
    """Run workflows here or on the coterie, and look at their runs.

    FILE is a GitHub Actions workflow, or a file of Coterie's own that begins with `coterie: 1`. RUN is what `list`
    shows, or its unique beginning, or `last`: the newest that was begun on this machine.
    """
