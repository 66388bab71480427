"""`coterie/runner`: acts as a self-hosted runner for one GitHub, Gitea or Forgejo job.

The action runs the forge's own runner program. Only the daemon that polls the forge's job queue submits this action;
user workflows do not. The `secret` input is a single-use runner registration.
"""

from typing import Final

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction
from coterie.actions.runner.built_in.helper_process import get_response_int, run_helper
from coterie.actions.runner.job_helpers.runner_program import SECRET_VARIABLE
from coterie_protocols.dialects import DIALECTS

_EXIT_REASONS: Final = {
    1: "unrecoverable error",
    5: "another runner with the same name is connected",
    7: "GitHub no longer supports this version; extract the latest actions/runner into `runner_dir`",
}
"""Exit codes of GitHub's runner (actions/runner, Constants.cs). Its run.sh maps most of them to 0."""


async def _run(call: ActionCall) -> None:
    kind, secret = call.inputs.get("kind", ""), call.inputs.get("secret", "")
    if kind not in DIALECTS or not secret:
        kinds = ", ".join(DIALECTS)
        raise ActionFailed(f"`kind` must be one of {kinds}, and `secret` must contain a runner registration")
    if call.runner_dir is None:
        raise ActionFailed("no runner program is configured on this machine; set `runner_dir`")
    if call.attempt > 1:
        raise ActionFailed("another machine already started this runner, and a registration can be used only once")
    response = await run_helper(
        call, "runner_program", {SECRET_VARIABLE: secret}, kind=kind, directory=str(call.runner_dir)
    )
    code = get_response_int(response, "code")
    if code:
        raise ActionFailed(
            f"the runner program exited with code {code}{f': {_EXIT_REASONS[code]}' if code in _EXIT_REASONS else ''}"
        )


SELF_HOSTED_RUNNER: Final = BuiltInAction(main=_run, inputs=("kind", "secret"))
