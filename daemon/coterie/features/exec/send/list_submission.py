"""Plans the run of a list, and uploads its items and their files."""

import os
from collections.abc import Collection, Container, Iterable
from dataclasses import replace
from functools import cached_property
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.features.exec.invocation import INPUTS_FILE
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.features.exec.send.items import Items
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.lists.inputs import InputPacker, measure_inputs
from coterie.features.exec.send.lists.submission import build_plan, build_workflow, upload_list
from coterie.features.exec.send.lists.subset import Subset
from coterie.features.exec.send.source_archive import pack_source
from coterie.features.exec.send.submission import Submission
from coterie.lists.pilots import Fleet
from coterie.lists.plan import Item, Plan
from coterie.lists.private_hosts import has_private_host
from coterie_protocols.resources import parse_request

if TYPE_CHECKING:
    from coterie.features.items.recipe import Recipe


class ListSubmission(Submission):
    @property
    def items(self) -> Items:
        return self._command.items

    @property
    def root(self) -> Path:
        return self._files.tree.root

    @cached_property
    def subset(self) -> Subset:
        """The items that the run gets. With `--done`, assign those that the record leaves to do."""
        count = min(len(self.items), self._options.first or len(self.items))
        return Subset(replace(self._plan(count), is_trial=self._options.first is not None), range(count))

    @property
    def item_count(self) -> int:
        return self.subset.plan.total

    def plan_whole_list(self) -> Plan:
        return self._plan(len(self.items))

    def _plan(self, count: int) -> Plan:
        plan = build_plan(self._options, count, self._fleet)
        return replace(plan, may_add_private=plan.can_add and any(map(has_private_host, self.items)))

    @property
    def _fleet(self) -> Fleet:
        machines = self._command.machines
        return Fleet(machines.count, machines.slots, reserves=bool(parse_request(machines.labels)))

    def read_keys(self, source: str) -> list[bytes]:
        from coterie.features.exec.send.lists.keys import read_keys

        assert self._done is not None, "only a record needs keys"
        return read_keys(self._done, self.items, self._files.inputs, source)

    def describe_recipe(self) -> "Recipe":
        from coterie.features.exec.send.recipe import build_recipe, digest_settings

        assert self._done is not None, "only a record needs a recipe"
        command = self._command
        files = self._files
        return build_recipe(
            self._options,
            files.tree,
            self._done,
            digest_settings(self._options, command.builder.invocation, command.builder.secrets, command.requirements),
            files.tree.select_source(files.added, files.separate),
            files.inputs.digests,
            is_numbered=any(braces.content == "#" for braces in command.template.list_placeholders()),
        )

    def forget_listing(self) -> None:
        """Call it after changes have been applied to the project."""
        self._files.tree.forget_listing()
        self._files.inputs.forget_digests()

    def list_commands(self, count: int) -> list[list[str]]:
        subset = self.subset
        invocation = self._command.builder.invocation
        kind = ItemKind.CHUNK if self._options.each_chunk else self._command.template.kind
        template = Template(invocation.arguments, kind, invocation.aliases)
        listed = ((item, position) for position, item in subset.select(enumerate(self.items)))
        added = (
            (item.text, position + item.shift) for position, item in enumerate(subset.pending, len(subset.positions))
        )
        return [template.fill(item, position).arguments for item, position in islice(chain(listed, added), count)]

    def measure(self) -> int:
        if not self.item_count:
            return 0
        in_tree = self._pack_source()
        return self._uploads.measure() + self._measure_inputs(in_tree)

    def _upload_files(self) -> str:
        options = self._options
        subset = self.subset
        if subset.recipe is not None:  # digests from after the packing could be those of a later edit
            subset = replace(subset, recipe=replace(subset.recipe, files=dict(subset.recipe.files)))
        text = build_workflow(
            self._command.builder,
            subset.plan,
            self._fleet,
            is_crawl=options.can_add and bool(options.crawl_options),
            may_dispatch_anywhere=self._command.machines.are_temporary,
        )
        self._measure_inputs()  # an unreadable file is refused before anything is sent
        packer = InputPacker(self._uploads, self._input_blobs) if self._has_inputs else None
        in_tree = self._pack_source()
        if subset.recipe is not None:
            inputs = {name: subset.recipe.inputs[name] for name in in_tree if name in subset.recipe.inputs}
            subset = replace(subset, recipe=replace(subset.recipe, inputs=inputs))
        upload_list(self._uploads, subset, self._pack_items(packer, in_tree))
        self._claim_name()
        if subset.plan.record_state and self._done is not None:
            from coterie.features.exec.send.lists.schedule_record import seed_record

            seed_record(self._client, subset.plan.record_state, self._done, self._uploads.scratch)
        return text

    def _pack_source(self) -> set[str]:
        in_tree = pack_source(self._command, self._uploads, self._input_blobs)
        if in_tree and self._done is not None:
            names = b"".join(os.fsencode(name) + b"\0" for name in sorted(in_tree))
            self._uploads.append_to_source([(INPUTS_FILE, names)])
        return in_tree

    def _pack_items(self, packer: InputPacker | None, in_tree: Collection[str]) -> Iterable[Item]:
        inputs = self._files.inputs
        if packer is None:
            return map(Item, self.subset.select(self.items))
        if isinstance(self.items, Chunks):
            return packer.pack_chunks(self.items, self.subset.select(enumerate(self.items)))
        return packer.pack_files(inputs, self.subset.select(inputs.names), in_tree)

    @property
    def _has_inputs(self) -> bool:
        return isinstance(self.items, Chunks) or self._command.builder.invocation.has_input_files

    def _measure_inputs(self, in_tree: Container[str] = ()) -> int:
        if not self._has_inputs:
            return 0
        if isinstance(self.items, Chunks):
            return sum(map(self.items.measure, self.subset.positions))
        inputs = self._files.inputs
        return measure_inputs(inputs, (name for name in self.subset.select(inputs.names) if name not in in_tree))
