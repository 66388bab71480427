"""`docker/build-push-action`, on the builder of the job's own engine.

Source: docker/build-push-action, action.yml and src/context.ts.
"""

import json
import os
import re
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction, get_boolean_input, get_input
from coterie.actions.runner.built_in.checkout import CHECKOUT
from coterie.actions.runner.built_in.docker_lists import parse_items, parse_lines
from coterie.actions.runner.built_in.docker_setup import ONE_BUILDER
from coterie.actions.runner.built_in.helper_process import generate_file_name, run_helper
from coterie.actions.runner.job_helpers.buildx.build import DIGEST_KEY, get_image_id

DEFAULT_CONTEXT: Final = re.compile(r"\{\{\s*defaultContext\s*\}\}:?/*")


async def _build(call: ActionCall) -> None:
    secret_options, secret_variables = _list_secrets(call)
    arguments, file = [*_list_options(call), *secret_options], get_input(call, "file")
    context, git_dir = get_input(call, "context", "{{defaultContext}}"), ""
    named_contexts = _get_lines(call, "build-contexts")
    if any(map(DEFAULT_CONTEXT.search, (context, *named_contexts))):
        git_dir = await _check_out_default_context(call)

    def expand(text: str) -> str:
        return DEFAULT_CONTEXT.sub(lambda _: f"{git_dir}/", text)

    if file:
        arguments.append(f"--file={os.path.join(expand(context), file) if DEFAULT_CONTEXT.match(context) else file}")
    arguments += [*(f"--build-context={expand(text)}" for text in named_contexts), "--", expand(context)]
    response = await run_helper(call, "buildx.build.run", secret_variables, arguments=[*arguments], git_dir=git_dir)
    metadata = {key: str(value) for key, value in response.items()}
    call.outputs["imageid"] = get_image_id(metadata)
    call.outputs["digest"] = metadata.get(DIGEST_KEY, "")
    call.outputs["metadata"] = json.dumps(metadata, indent=2)


async def _check_out_default_context(call: ActionCall) -> str:
    """Check out the run's commit, without the changes that steps have made, and return its temporary directory."""
    name = generate_file_name(".build-context")
    inputs = {"path": name, "submodules": "recursive", "persist-credentials": "false", "set-safe-directory": "false"}
    inputs["token"] = get_input(call, "github-token")
    await CHECKOUT.main(replace(call, inputs=inputs, outputs={}, state={}, on_checkout=None))
    return str(call.workspace.job_source / name)


def _list_options(call: ActionCall) -> list[str]:
    """Return the options of `docker buildx build` for the inputs that need no preparation."""
    lists = {
        "add-host": _get_items(call, "add-hosts"),
        "allow": _get_items(call, "allow"),
        "annotation": _get_lines(call, "annotations"),
        "attest": _get_lines(call, "attests"),
        "build-arg": _get_lines(call, "build-args"),
        "cache-from": _get_lines(call, "cache-from"),
        "cache-to": _get_lines(call, "cache-to"),
        "label": _get_lines(call, "labels"),
        "no-cache-filter": _get_items(call, "no-cache-filters"),
        "output": [line.strip() for line in get_input(call, "outputs").splitlines()],
        "platform": _get_items(call, "platforms"),
        "ssh": _get_items(call, "ssh"),
        "tag": _get_items(call, "tags"),
        "ulimit": _get_lines(call, "ulimit"),
        **{name: [get_input(call, name)] for name in ("call", "network", "provenance", "sbom", "shm-size", "target")},
    }
    flags = [f"--{name}" for name in ("load", "no-cache", "pull", "push") if get_boolean_input(call, name)]
    return [*flags, *(f"--{name}={value}" for name, values in lists.items() for value in values if value)]


def _list_secrets(call: ActionCall) -> tuple[list[str], dict[str, str]]:
    """Return the options for the secrets, and the variables that hold those with a literal value."""
    options, variables = list[str](), dict[str, str]()
    entries = {
        "secrets": [line.lstrip() for line in _read_list(call, "secrets", parse_lines)],
        "secret-envs": _get_items(call, "secret-envs"),
        "secret-files": _get_lines(call, "secret-files"),
    }
    for name, texts in entries.items():
        for id_, _, value in (text.partition("=") for text in texts if text):
            if not (id_ and value):
                call.warn(f"An entry of '{name}' is ignored, because it does not have the form NAME=VALUE.")
            elif name == "secrets":
                call.masker.add(value)
                variables[variable := f"COTERIE_BUILD_SECRET_{len(variables)}"] = value
                options.append(f"--secret=id={id_},env={variable}")
            else:
                options.append(f"--secret=id={id_},{'env' if name == 'secret-envs' else 'src'}={value}")
    return options, variables


def _read_list(call: ActionCall, name: str, parse: Callable[[str], list[str]]) -> list[str]:
    try:
        return parse(get_input(call, name))
    except ValueError as error:
        raise ActionFailed(f"cannot parse the input '{name}': {error}") from None


def _get_items(call: ActionCall, name: str) -> list[str]:
    return _read_list(call, name, parse_items)


def _get_lines(call: ActionCall, name: str) -> list[str]:
    return [line.strip() for line in _read_list(call, name, parse_lines)]


BUILD_PUSH: Final = BuiltInAction(
    main=_build,
    inputs=(
        *("add-hosts", "allow", "annotations", "attests", "build-args", "build-contexts", "cache-from", "cache-to"),
        *("call", "context", "file", "labels", "load", "network", "no-cache", "no-cache-filters", "outputs"),
        *("platforms", "provenance", "pull", "push", "sbom", "secrets", "secret-envs", "secret-files", "shm-size"),
        *("ssh", "tags", "target", "ulimit", "github-token"),
    ),
    unneeded={"builder": ONE_BUILDER, "cgroup-parent": "the limits of the job apply to its builds"},
)
