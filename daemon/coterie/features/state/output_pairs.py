"""The format in which a command with a named state saves its output. See SPEC.md section 7.13."""

from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, NamedTuple

from pydantic import TypeAdapter, ValidationError

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.features.state.blocks import DIGEST_BYTES, Block
from coterie.features.state.database import StateDatabase
from coterie.features.state.named.record import Basis
from coterie.features.state.saves import Digest

FORMAT: Final = b"coterie/paired-output/1"
PAIRS_MAX: Final = 16
NO_STATE: Final = bytes(DIGEST_BYTES)
_NO_OUTPUT: Final = Block()
_UNKNOWN_FORMAT: Final = "the command's saved output has an unknown format; to start without it, rerun all jobs"


class Fit(StrEnum):
    """Whether a run's output has always belonged to its state. A later save does not repair a misfit."""

    EXACT = "exact"
    UNKNOWN = "unknown"
    """It has continued with a version for which it had no output, such as that of a rollback or of another run."""
    INCOMPLETE = "incomplete"
    """The state may count work whose output is lost."""


class Pair(NamedTuple):
    """The roots of the two snapshots of one moment. `output` is None before the run's first save."""

    state: bytes
    output: bytes | None


@dataclass(frozen=True, slots=True)
class Spare:
    """A pair whose state is stored with its output, because the voters did not acknowledge it."""

    state: bytes
    output: bytes
    size: int
    """The size of the state."""
    basis: Basis


@dataclass(frozen=True, slots=True)
class _Index:
    """The data of the root. Its links are the output of each of the `states`, and then the spare's state and output."""

    states: tuple[Digest, ...]
    fit: Fit
    spare_basis: Basis | None = None
    spare_size: int = 0


_INDEX: Final = TypeAdapter(_Index)


@dataclass(slots=True)
class OutputPairs:
    """What one save of the output has. The methods that take a database block, and may raise UserError."""

    pairs: list[Pair] = field(default_factory=list[Pair])
    """The pair that was restored or last acknowledged, and then the later ones."""
    spares: list[Spare] = field(default_factory=list[Spare])
    """A save has only the last. The one before it stands if that save fails."""
    fit: Fit = Fit.EXACT

    @classmethod
    def load(cls, root: bytes, database: StateDatabase) -> "OutputPairs":
        """Raise ActionFailed if the format is unknown."""
        block = database.get(root)
        try:
            index = _INDEX.validate_json(block.data.removeprefix(FORMAT))
        except ValidationError:
            raise ActionFailed(_UNKNOWN_FORMAT) from None
        count = len(index.states)
        spare_links = 0 if index.spare_basis is None else 2
        if not block.data.startswith(FORMAT) or not count or len(block.links) != count + spare_links:
            raise ActionFailed(_UNKNOWN_FORMAT)
        loaded = cls(fit=index.fit)
        for state, output in zip(index.states, block.links[:count], strict=True):
            loaded.pairs.append(Pair(bytes.fromhex(state), None if database.get(output) == _NO_OUTPUT else output))
        if index.spare_basis is not None:
            spare_state, spare_output = block.links[count:]
            loaded.spares.append(Spare(spare_state, spare_output, index.spare_size, index.spare_basis))
        return loaded

    @property
    def spare(self) -> Spare | None:
        return self.spares[-1] if self.spares else None

    def find(self, state: bytes) -> Pair | None:
        """Return the newest pair of a state."""
        return next((pair for pair in reversed(self.pairs) if pair.state == state), None)

    def forget_freed(self, database: StateDatabase) -> None:
        """The database has freed the blocks of each save that failed. The state of such a pair was never offered."""
        freed = database.select_missing(pair.output for pair in self.pairs if pair.output)
        self.pairs = [pair for pair in self.pairs if pair.output not in freed]
        stored = [spare for spare in self.spares if not database.select_missing((spare.state, spare.output))]
        self.spares = stored[-1:]

    def add(self, newest: Pair) -> None:
        self.pairs = [*(pair for pair in self.pairs if pair != newest), newest]
        if len(self.pairs) > PAIRS_MAX:
            del self.pairs[1]
        # This pair is newer than a spare, so an attempt that gets a version with its state must prefer it.
        self.spares = [replace(spare, basis=spare.basis.without(newest.state.hex())) for spare in self.spares]

    def confirm(self) -> None:
        """Record that the newest pair's state is acknowledged, so that no attempt can get an earlier one."""
        del self.pairs[:-1]
        self.spares.clear()

    def store(self, database: StateDatabase) -> bytes:
        """Return the root."""
        index = _Index(tuple(pair.state.hex() for pair in self.pairs), self.fit)
        links = [pair.output or database.put(_NO_OUTPUT) for pair in self.pairs]
        if self.spare is not None:
            index = replace(index, spare_basis=self.spare.basis, spare_size=self.spare.size)
            links += [self.spare.state, self.spare.output]
        return database.put(Block(FORMAT + _INDEX.dump_json(index), tuple(links)))
