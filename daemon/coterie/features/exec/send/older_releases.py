"""What a command cannot have if only machines of release 0.6.0 can run it."""

from coterie.cli.render.output import print_message
from coterie.features.exec.options import Options
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie_protocols.errors import UserError


def check_release(options: Options, outdated: str) -> None:
    if not outdated:
        return
    problem = f"the machines that can run this now have a release before 0.7.0: {outdated}"
    if options.stdin:
        raise UserError(f"--stdin cannot be used, because {problem}", "upgrade one of them, or put the input in a file")
    if options.requirements:
        raise UserError(f"--requirements cannot be used, because {problem}", "upgrade one of them, or use --setup")
    if options.change_option:
        raise UserError(f"{options.change_option} cannot be used, because {problem}", "upgrade one of them")
    if options.state:
        print_message(f"warning: {problem}")
        print_message("a stop loses the command's earlier output, and what it saves at shutdown; upgrade one of them")


def list_queue_options(options: Options, files: InputFiles) -> list[str]:
    """Return what the batches of release 0.6.0 cannot do."""
    placeholders = Template(options.arguments, ItemKind.LINE).list_placeholders() if options.has_items else []
    uses = {
        "--max-failures": options.max_failures,
        **dict.fromkeys(options.crawl_options, True),
        "--each-row": options.each_row,
        "--each-chunk": options.each_chunk,
        "a second --each": len(options.each) > 1,
        "--each-file outside the project": files.outside,
        "--requirements": options.requirements and options.has_items,
        options.change_option: options.change_option and options.has_items,
        **{f"{{{content}}}": content in ("#", "//") for _, content in placeholders},
    }
    return [name for name, is_used in uses.items() if is_used]
