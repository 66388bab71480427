"""Spells out what BuildKit infers about the stages of a Dockerfile, and Podman 4 does not."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from coterie.actions.runner.containers.platforms import NATIVE_PLATFORM
from coterie.actions.runner.job_helpers.buildx.instructions import WORD, Instruction, parse_instructions

VALUE_BYTES_MAX: Final = 1024
"""A longer value is not an image's name. The limit keeps arguments that repeat each other from growing without end."""
_VARIABLE: Final = re.compile(rb"\$(?:(\w+)|\{(\w+)(?::-([\w./:-]*))?\})")
_UNKNOWN: Final = b"$?"
_STAGE_REFERENCE: Final = re.compile(rb"(?<=\bfrom=)[\w.-]+(?![^,\s])")


def resolve_stages(
    instructions: Sequence[Instruction], build_args: Mapping[bytes, bytes], platform: str
) -> Iterator[Instruction]:
    """Expand the arguments in FROM, and spell each reference to a stage like its definition.

    Otherwise, Podman 4.3 skips the instructions of a stage that is selected by an argument's default.
    """
    values = {name: build_args.get(name, value) for name, value in describe_platforms(platform).items()}
    names, is_global = dict[bytes, bytes](), True
    for instruction in instructions:
        arguments = instruction.arguments
        if instruction.name == b"ARG" and is_global:
            for name, equals, default in (word.partition(b"=") for word in WORD.findall(arguments)):
                values[name] = build_args.get(name, _expand(default, values) if equals else values.get(name, b""))
        elif instruction.name == b"FROM" and arguments:
            is_global, (base, *rest) = False, arguments.split()
            if re.fullmatch(rb"[\w./:@-]+", expanded := _expand(base, values)):
                arguments = names.get(expanded.lower(), expanded) + arguments.removeprefix(base)
            names.update((name.lower(), name) for name in rest[1:])
        flags = _STAGE_REFERENCE.sub(lambda stage: names.get(stage[0].lower(), stage[0]), instruction.flags)
        yield instruction.rewrite(flags, arguments)


def describe_platforms(platform: str) -> dict[bytes, bytes]:
    """Return the predefined arguments, such as TARGETARCH."""
    return _describe_platform(b"BUILD", NATIVE_PLATFORM) | _describe_platform(b"TARGET", platform or NATIVE_PLATFORM)


def _describe_platform(prefix: bytes, platform: str) -> dict[bytes, bytes]:
    system, architecture, variant, *_ = f"{platform}//".encode().split(b"/")
    variant = b"" if (architecture, variant) == (b"arm64", b"v8") else variant
    parts = {b"PLATFORM": platform.encode(), b"OS": system, b"ARCH": architecture, b"VARIANT": variant}
    return {prefix + name: value if architecture else _UNKNOWN for name, value in parts.items()}


def _expand(word: bytes, values: Mapping[bytes, bytes]) -> bytes:
    """Expand the common forms of variables. Any other leaves a character that the name of an image cannot have."""
    if len(word) > VALUE_BYTES_MAX:
        return _UNKNOWN
    value = _VARIABLE.sub(lambda use: values.get(use[1] or use[2]) or use[3] or b"", re.sub(rb"[\"']", b"", word))
    return value if len(value) <= VALUE_BYTES_MAX else _UNKNOWN


def _split_stages(instructions: Sequence[Instruction]) -> list[list[Instruction]]:
    """Return the instructions before the first FROM, followed by those of each stage."""
    stages: list[list[Instruction]] = [[]]
    for instruction in instructions:
        if instruction.name == b"FROM" and instruction.arguments:
            stages.append([])
        stages[-1].append(instruction)
    return stages


def inherit_arguments(instructions: Sequence[Instruction]) -> Iterator[Instruction]:
    """Repeat the ARG instructions of a stage in those that are based on it, unless ENV has replaced the argument."""
    header, *stages = _split_stages(instructions)
    yield from header
    declared: dict[bytes, list[Instruction]] = {}
    for start, *body in stages:
        base, *rest = start.arguments.split()
        stage = [start, *declared.get(base, ()), *body]
        yield from stage if body else [start]
        variables = {name for item in body if item.name == b"ENV" for name in _list_names(item)}
        arguments = [item for item in stage if item.name == b"ARG" and not variables.issuperset(_list_names(item))]
        declared |= dict.fromkeys(rest[1:], arguments)


def _list_names(instruction: Instruction) -> list[bytes]:
    """Return the names that an ARG or ENV instruction defines."""
    return [word.partition(b"=")[0] for word in WORD.findall(instruction.arguments)]


def list_stage_names(instructions: Sequence[Instruction]) -> list[bytes]:
    return [name for item in instructions if item.name == b"FROM" for name in item.arguments.split()[2:]]


def _list_mounted_stages(instructions: Sequence[Instruction]) -> list[bytes]:
    """Return the stages that RUN mounts, and from which nothing is copied."""
    uses = {(item.name, name) for item in instructions for name in _STAGE_REFERENCE.findall(item.flags)}
    names = list_stage_names(instructions)
    return [name for name in names if (b"RUN", name) in uses and (b"COPY", name) not in uses]


def complete_mounted_stages(instructions: Sequence[Instruction]) -> list[Instruction]:
    """Podman 4.3 mounts a cached stage without its last layer, unless a COPY names the stage.

    The stage that this adds for such instructions is never built, and changes no number that another stage can use.
    """
    copies = b"".join(b"COPY --from=%b / /\n" % name for name in _list_mounted_stages(instructions))
    start = len(instructions) - len(_split_stages(instructions)[-1])
    unused = parse_instructions(b"FROM scratch\n" + copies) if copies else []
    return [*instructions[:start], *unused, *instructions[start:]]


def postpone_volumes(instructions: Sequence[Instruction]) -> Iterator[Instruction]:
    """Move VOLUME after the last RUN of its stage, because Podman 4 discards what RUN writes to a volume."""
    for stage in _split_stages(instructions):
        end = max((number + 1 for number, item in enumerate(stage) if item.name == b"RUN"), default=0)
        yield from sorted(stage[:end], key=lambda item: item.name == b"VOLUME")
        yield from stage[end:]
