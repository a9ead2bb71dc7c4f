"""Tells the user which phase of a move is running, and why.

A drain waits twice for 60 s, so its countdown alone would look like one that starts again. Each
phase therefore gets a line in the log when it begins, and its number stands before all progress.
The numbers of a drain are those in docs/design/moves-design.md. Nothing here affects the plan.
"""

from collections.abc import Sequence, Sized
from enum import Enum

from couchdiscover.commands.move.phases import REQUEST_SECONDS
from couchdiscover.commands.move.steps import (
    CopyShard,
    DropCopy,
    FinishMoves,
    Move,
    MoveStep,
    RestartNode,
)
from couchdiscover.engine.verdicts import Apply, Wait
from couchdiscover.output.display import ProgressDisplay
from couchdiscover.output.listing import counted, describe_size
from couchdiscover.output.log import LOGGER
from couchdiscover.output.progress import Progress, Work


class ShownPhase(Enum):
    """The phases that the user sees, in order. Each value is the explanation that is logged."""

    COPYING = "copying the data, while clients keep using the old copies"
    WAITING = (
        f"waiting {REQUEST_SECONDS:.0f} s, because requests that began earlier write only to the "
        "old copies"
    )
    RESTARTING = "restarting the drained nodes during that wait, which ends their running requests"
    FINISHING = "finishing the moves, so that the shard maps list only the copies that stay"
    VERIFYING = (
        f"waiting up to {REQUEST_SECONDS:.0f} s for the last requests that could use the old "
        "copies, then verifying that no write is left there"
    )


WITHOUT_DRAIN = ShownPhase.COPYING, ShownPhase.WAITING, ShownPhase.FINISHING
"""The phases of a command that empties no node."""

WITH_OWN_WAIT = ShownPhase.RESTARTING, ShownPhase.VERIFYING
"""The phases in which a wait for old requests does not begin the phase ``WAITING``."""


class Outline:
    """Follows the verdicts of one ``rebalance`` or ``drain``, and shows their phases.

    Rounds are numbered, but have no total. The moves are planned again after each observation, so a
    failed copy can add a round, and a deleted database can save one.
    """

    def __init__(self, display: ProgressDisplay) -> None:
        self._display = display
        self._phases: Sequence[ShownPhase] = WITHOUT_DRAIN
        self._phase: ShownPhase | None = None
        self._round = 1
        self._has_several_rounds = False
        self._moves: Sequence[Move] = ()
        self._subject = ""

    def note_plan(self, moves: Sequence[Move], *, is_drain: bool) -> None:
        """Notes the moves that have not begun, and whether the command empties nodes."""
        self._moves = moves
        self._phases = [*ShownPhase] if is_drain else WITHOUT_DRAIN

    def follow(self, verdict: Apply[MoveStep] | Wait) -> None:
        """Enters the phase to which a verdict about moves belongs, if it belongs to any."""
        match verdict:
            case Apply(steps=[CopyShard() | DropCopy(), *_]):
                self._enter(ShownPhase.COPYING)
            case Apply(steps=[RestartNode(following=following)]):
                self._enter(ShownPhase.RESTARTING)
                nodes = following + 1
                self._display.show(Progress(Work.RESTARTING, nodes, nodes, "nodes"))
            case Apply(steps=[FinishMoves(has_moves=True)]):
                self._enter(ShownPhase.FINISHING)
            case Wait(progress=Progress(work=Work.OLD_REQUESTS)) if (
                self._phase not in WITH_OWN_WAIT
            ):
                self._enter(ShownPhase.WAITING)
            case _:
                pass

    def enter_last_phase(self) -> None:
        """Shows that all rounds of a drain are finished."""
        self._enter(ShownPhase.VERIFYING)

    def show_verification(self, databases: Sized) -> None:
        """Shows that the old files of these databases are verified now, unless the command has had
        nothing else to do."""
        if self._phase is not None and ShownPhase.VERIFYING in self._phases:
            self.enter_last_phase()
            self._display.show(Progress(Work.VERIFYING_OLD_FILES, len(databases), len(databases)))

    def _enter(self, phase: ShownPhase) -> None:
        is_new = phase is not self._phase
        # Copying again after any other phase begins the next round.
        if is_new and phase is ShownPhase.COPYING and self._phase is not None:
            self._round += 1
            self._has_several_rounds = True
        self._has_several_rounds |= self._needs_another_round(phase)
        self._phase = phase
        self._subject = self._subject or self._describe_moves(phase)
        position = f"phase {self._phases.index(phase) + 1} of {len(self._phases)}"
        if self._has_several_rounds and phase is not ShownPhase.VERIFYING:
            position = f"round {self._round}, {position}"
        self._display.set_heading(f"Moving {self._subject}, {position}")
        if is_new:
            LOGGER.info(f"{position.capitalize()}: {phase.value}.")

    def _needs_another_round(self, phase: ShownPhase) -> bool:
        if phase is ShownPhase.COPYING:  # a round moves only one copy of each range
            return len({move.file for move in self._moves}) < len(self._moves)
        return bool(self._moves)

    def _describe_moves(self, first_phase: ShownPhase) -> str:
        """Describes what is being moved, for the heading of the progress display."""
        if first_phase is not ShownPhase.COPYING:  # a run that was stopped has begun the moves
            return "the remaining shard copies"
        copies = counted(len(self._moves), "shard copy", "shard copies")
        return f"{copies} ({describe_size(sum(move.size for move in self._moves))})"
