"""Tells the user which phase is running, and why, while shard copies move between nodes.

A drain waits for 60 s twice. With only a countdown on the screen, the user would think that the
first wait had started over. So we log a line when each phase begins, and put a heading such as
"phase 2 of 5" above the progress. docs/design.md#moves numbers the phases in the same way.

Only one copy of a range can move at a time, so the phases can repeat in several *rounds*. Nothing
here affects the plan.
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

PHASES_THAT_INCLUDE_A_WAIT = ShownPhase.RESTARTING, ShownPhase.FINISHING, ShownPhase.VERIFYING
"""A wait during one of these phases belongs to that phase, so we do not show ``WAITING`` for it."""


class PhaseDisplay:
    """Shows the phases of one ``rebalance`` or ``drain``, by following its planner's decisions.

    Each time it plans, the planner calls ``note_plan``, and then passes its verdict to ``follow``.
    The last phase of a drain has two parts, which the planner announces itself:
    ``enter_last_phase`` for the wait, if one is needed, and then ``show_verification``.

    Rounds are numbered, but have no total. The moves are planned again after each observation, so a
    failed copy can add a round, and a deleted database can save one.
    """

    def __init__(self, display: ProgressDisplay) -> None:
        self._display = display
        self._phases: Sequence[ShownPhase] = WITHOUT_DRAIN
        self._phase: ShownPhase | None = None
        self._round = 1
        self._has_several_rounds = False
        """Whether to show the round. It stays true once a second round has begun or is foreseen."""
        self._moves: Sequence[Move] = ()
        self._subject = ""
        """What is being moved, for the heading. It is set once, in the first phase."""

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
                is_shown = ShownPhase.RESTARTING in self._phases  # a rebalance seldom restarts
                self._enter(ShownPhase.RESTARTING if is_shown else ShownPhase.WAITING)
                count = following + 1  # this node, and those that restart after it
                self._display.show(Progress(Work.RESTARTING, left=count, total=count, unit="nodes"))
            case Apply(steps=[FinishMoves(has_moves=True)]):
                self._enter(ShownPhase.FINISHING)
            case Wait(progress=Progress(work=Work.OLD_REQUESTS)):
                if self._phase not in PHASES_THAT_INCLUDE_A_WAIT:
                    self._enter(ShownPhase.WAITING)
            case _:
                pass

    def enter_last_phase(self) -> None:
        """Enters ``VERIFYING``, once all rounds are finished. Only a drain may call this."""
        self._enter(ShownPhase.VERIFYING)

    def show_verification(self, databases: Sized) -> None:
        """Shows that these databases' *old files*, which the moved copies left behind, are being
        checked for writes that the new copies lack.

        Shows nothing if this run has not entered any phase, as when a drain is repeated long after
        it has finished.
        """
        if self._phase is not None and ShownPhase.VERIFYING in self._phases:
            self.enter_last_phase()
            self._display.show(Progress(Work.VERIFYING_OLD_FILES, len(databases), len(databases)))

    def _enter(self, phase: ShownPhase) -> None:
        is_new = phase is not self._phase
        # Copying again after any other phase begins the next round.
        if is_new and phase is ShownPhase.COPYING and self._phase is not None:
            self._round += 1
        self._has_several_rounds |= self._round > 1 or self._needs_another_round(phase)
        self._phase = phase

        # The heading is updated each time, but a phase is logged only when it begins.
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
        # This round's moves have begun by now, so any that have not belong to a later round.
        return bool(self._moves)

    def _describe_moves(self, first_phase: ShownPhase) -> str:
        """Describes what is being moved, for the heading of the progress display."""
        if first_phase is not ShownPhase.COPYING:  # a run that was stopped has begun the moves
            return "the remaining shard copies"
        copies = counted(len(self._moves), "shard copy", "shard copies")
        return f"{copies} ({describe_size(sum(move.size for move in self._moves))})"
