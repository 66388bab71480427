"""Finds the image names that no engine accepts."""

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from coterie.actions.runner.built_in.docker_lists import parse_items
from coterie.actions.runner.images.image_names import IMAGE_NAME_HINT, is_valid_image_name
from coterie.app.local.obstacle import Obstacle
from coterie.features.prediction.job_steps import ReachableStep
from coterie_protocols.workflow.syntax.action_reference import ImageAction, read_reference

_PLACEHOLDER: Final = re.compile(r"[$`{%]|^[@_]$")
"""An unknown value, or text that the shell or `xargs` replaces."""
_RUN_FLAG: Final = re.compile(r"-[ditP]+|--(?:detach|init|interactive|privileged|rm|tty)|--[\w-]+=.*")
_RUN_VALUE_OPTION: Final = re.compile(
    r"-[epuvw]|--(?:entrypoint|env|env-file|name|network|publish|user|volume|workdir)"
)


def inspect_image(image: str, is_conditional: bool = False) -> Iterator[Obstacle]:
    """Yield an obstacle if the name is invalid. If only its tag is unknown, the rest is checked."""
    repository, _, tag = image.rpartition(":")
    name = repository if "$" in tag and "/" not in tag and "@" not in repository else image
    if name and not _PLACEHOLDER.search(name) and not is_valid_image_name(name):
        yield Obstacle("service", f"the image name '{name}' is invalid", IMAGE_NAME_HINT, is_conditional)


def inspect_action_images(step: ReachableStep) -> Iterator[Obstacle]:
    """Check the image that a step's action runs in, or the ones that it builds."""
    if step.may_fail:
        return
    if isinstance(action := read_reference(step.definition.uses or ""), ImageAction):
        yield from inspect_image(action.image, step.is_conditional)
    elif step.action and step.action.key == "docker/build-push-action":
        try:
            tags = parse_items(step.inputs.get("tags", ""))
        except ValueError as error:
            yield Obstacle("service", f"cannot parse `tags`: {error}", "list one tag per line", step.is_conditional)
            return
        for tag in tags:
            yield from inspect_image(tag, step.is_conditional)


def inspect_command_images(words: Sequence[str], step: ReachableStep) -> Iterator[Obstacle]:
    """Check the arguments of `docker`."""
    match words[1:] if words and words[0] in ("buildx", "builder", "container", "image") else words:
        case ["build", *options]:
            images = [value for name, value in pairwise(options) if name in ("-t", "--tag")]
            images += [option.removeprefix("--tag=") for option in options if option.startswith("--tag=")]
        case ["pull" | "push" | "tag", *_, image] if not image.startswith("-"):
            images = [image]
        case ["run" | "create", *arguments]:
            images = [_find_run_image(iter(arguments))]
        case _:
            return
    for image in images:
        # A name from a Makefile may have variables that the caller overrides.
        yield from inspect_image(image, is_conditional=image not in step.script)


def _find_run_image(arguments: Iterator[str]) -> str:
    """Return the first operand, or "" if an unknown option precedes it, which may take a value."""
    for word in arguments:
        if _RUN_VALUE_OPTION.fullmatch(word):
            next(arguments, "")
        elif not _RUN_FLAG.fullmatch(word):
            return "" if word.startswith("-") else word
    return ""
