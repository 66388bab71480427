"""The slots that this machine lends to its borrowers. The core knows only the total, and the shell divides it.

Items start and end without the core, so it cannot take a slot back. It lowers `offered`, and counts the slot as
occupied until the shell reports that it uses fewer.
"""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Loan:
    """The shell starts items only within `offered`. The core counts `lent` slots as occupied, which is never less.

    `serial` changes with `offered`. A report is queued before the core handles it, and until then the shell may start
    items within the offer that it saw. Under any other offer, the report therefore proves nothing.
    """

    serial: int = 0
    offered: int = 0
    lent: int = 0

    def offer(self, slots: int) -> "Loan":
        """Return the loan with another offer."""
        if slots == self.offered:
            return self
        return Loan(self.serial + 1, slots, max(slots, self.lent))

    def apply_report(self, serial: int, used: int) -> "Loan":
        """Return the loan without the recalled slots that the shell no longer uses."""
        if serial != self.serial:
            return self
        return replace(self, lent=max(self.offered, used))

    def close(self) -> "Loan":
        """Return the loan after the last borrower has ended."""
        return Loan(self.serial + 1) if self.lent else self
