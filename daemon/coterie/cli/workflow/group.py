"""The command table of `coterie workflow`. The commands are in the sibling modules."""

import click

from coterie.cli.lazy import LazyGroup

COMMANDS = {
    "Local (no daemon needed)": {
        "run": ("coterie.cli.workflow.run:run", "Run FILE locally, without a daemon."),
        "plan": (
            "coterie.cli.workflow.plan:plan",
            "Show what a run of FILE would do.",
        ),
        "tags": (
            "coterie.cli.workflow.tags:tags",
            "Show which workflows run peer to peer, which on GitHub, and why.",
        ),
    },
    "On the coterie": {
        "submit": ("coterie.cli.workflow.submit:submit", "Submit a run of the workflow FILE."),
        "list": ("coterie.cli.runs.listing:list_", "List runs, newest first."),
        "status": (
            "coterie.cli.runs.status:status",
            "Show a run with its jobs, or an execution with its steps.",
        ),
        "watch": ("coterie.cli.runs.watch:watch", "Watch RUN until it finishes, and exit with its result."),
        "logs": ("coterie.cli.runs.logs:logs", "Print the logs of JOB in RUN, or of all its jobs."),
        "explain": (
            "coterie.cli.runs.explain:explain",
            "Explain why jobs or steps are waiting, were skipped or retried, or failed.",
        ),
        "cancel": ("coterie.cli.runs.control:cancel", "Cancel a run."),
        "approve": (
            "coterie.cli.runs.control:approve",
            "Approve or reject the jobs of RUN that are waiting for approval.",
        ),
        "rerun": (
            "coterie.cli.runs.rerun:rerun",
            "Rerun a finished RUN as a new run.",
        ),
        "shell": ("coterie.cli.runs.shell:shell", "Open a shell in a paused job of RUN, on any machine."),
        "keep": (
            "coterie.cli.runs.control:keep",
            "Pin RUN so that its files never expire on any machine.",
        ),
        "link": ("coterie.cli.runs.link:link", "Print a read-only link to RUN, or revoke it."),
        "artifacts": (
            "coterie.cli.runs.artifacts:artifacts",
            "List the artifacts uploaded by RUN.",
        ),
        "download": (
            "coterie.cli.runs.artifacts:download",
            "Download the artifact NAME of RUN, or all its artifacts.",
        ),
        "summary": (
            "coterie.cli.runs.logs:summary",
            "Show the GITHUB_STEP_SUMMARY of RUN, or of one JOB.",
        ),
    },
    "Schedules and events": {
        "register": ("coterie.cli.workflow.register:register", "Register FILE to run on its schedule and events."),
        "registered": ("coterie.cli.workflow.registrations:registered", "List the registered workflows."),
        "unregister": (
            "coterie.cli.workflow.registrations:unregister",
            "Stop running the workflow NAME on its schedule and events.",
        ),
        "trigger": (
            "coterie.cli.workflow.trigger:trigger",
            "Start every workflow that EVENT triggers.",
        ),
    },
    "Executions: runs of `coterie: 1` files on this machine": {
        "answer": ("coterie.cli.runs.answer:answer", "Answer the `input` step STEP of an execution."),
        "signal": ("coterie.cli.runs.control:signal", "Send the signal NAME to an execution."),
        "pause": (
            "coterie.cli.runs.control:pause",
            "Pause an execution: running steps continue, but no new ones start.",
        ),
        "resume": ("coterie.cli.runs.control:resume", "Resume a paused execution."),
        "retry": (
            "coterie.cli.runs.control:retry",
            "Retry STEP of an execution, or all its failed and cancelled steps.",
        ),
        "skip": (
            "coterie.cli.runs.control:skip",
            "Skip STEP of an execution, treating it as done with no result.",
        ),
        "timeline": (
            "coterie.cli.runs.metrics:timeline",
            "Show when each step of an execution waited, ran and finished.",
        ),
        "metrics": (
            "coterie.cli.runs.metrics:metrics",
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
"""Other tools' names for these commands."""


@click.group("workflow", cls=LazyGroup, sections=COMMANDS, synonyms=SYNONYMS)
def workflow() -> None:
    """Run workflows locally or on the coterie, and inspect their runs.

    FILE is a GitHub Actions workflow, or a native workflow that starts with `coterie: 1`. RUN is an ID shown by `list`,
    a unique prefix of one, or `last` for the newest run started from this machine.
    """
