"""The base class of *steps*, the individual changes that a command makes to the cluster.

A step, such as "add couchdb-1 to the cluster", is an immutable record that describes a change
without making it. So the same object can be listed by a dry run, carried out by the command's
applier, and included in the final report. Steps compare by value, which is how the loop recognizes
that the planner is asking again for a step that was already tried.

The commands define their concrete steps in their own ``steps.py``.
"""

from collections.abc import Sequence
from enum import Enum, auto
from operator import attrgetter
from string import Formatter
from typing import Any, ClassVar

from msgspec import Struct

from couchdiscover.cluster.observation import Memory
from couchdiscover.output.listing import counted, describe_size, join_names


class Verb(Enum):
    """The verb with which a step's description begins.

    Users see both the member's name, as the present tense, and its value, as the past tense.
    """

    ADD = "added"
    COPY = "copied"
    CREATE = "created"
    DELETE = "deleted"
    ENABLE = "enabled"
    END = "ended"
    FINISH = "finished"
    KEEP = "kept"
    REMOVE = "removed"
    RESERVE = "reserved"
    RESTART = "restarted"
    RESUME = "resumed"
    SCALE = "scaled"
    SET = "set"
    START = "started"
    STOP = "stopped"
    TELL = "told"
    UPDATE = "updated"
    WRITE = "wrote"


class Description(Struct, frozen=True):
    """A step in words, from which the sentences for plans, logs and errors are built."""

    verb: Verb
    rest: str
    """The words after the verb, for example "couchdb-1 to the cluster"."""
    reason: str = ""
    """Why the step is needed, or "" if that is obvious. Only ``planned`` includes it."""

    @property
    def action(self) -> str:
        """The phrase that follows "Failed to", for example "add couchdb-1 to the cluster"."""
        return f"{self.verb.name.lower()} {self.rest}"

    @property
    def planned(self) -> str:
        """The sentence in a dry run, for example "Add couchdb-1 to the cluster." """
        reason = f": {self.reason}" if self.reason else ""
        return f"{self.verb.name.capitalize()} {self.rest}{reason}."

    @property
    def completed(self) -> str:
        """The sentence after success, for example "Added couchdb-1 to the cluster." """
        return f"{self.verb.value.capitalize()} {self.rest}."


class _StepWords(Formatter):
    """Formats the templates in ``Step.words``, with three format specs of our own.

    ``{0.pods:names}`` lists the names, and ``{0.bytes:size}`` formats a number of bytes. Any other
    spec is a noun with which to count a list: ``{0.pods:pod}`` could give "3 pods".
    """

    def format_field(self, value: Any, format_spec: str) -> str:
        if format_spec == "names":
            return join_names(value)
        if format_spec == "size":
            return describe_size(value)
        return counted(len(value), format_spec) if format_spec else str(value)


_STEP_WORDS = _StepWords()


class Step(Struct, frozen=True):
    """One change to the cluster. Subclasses add fields, and set the class variables below.

    For example, this step is logged as "Updated 3 shard maps.":

        class UpdateShardMaps(Step, frozen=True):
            key = "update_shard_maps"
            words = Verb.UPDATE, "{0.databases:shard map}"
            subject_fields = ("databases",)
            databases: tuple[str, ...]
    """

    key: ClassVar[str]
    """The name of this kind of step in the JSON output (docs/reference/output.md)."""
    words: ClassVar[tuple[Verb, *tuple[str, ...]]]
    """The verb, the rest and optionally the reason of the step's ``Description``. The texts are
    templates in which ``{0}`` is the step, so ``{0.pod}`` is its pod."""
    source_field: ClassVar[str] = ""
    """The name of the field that ``source_pod`` returns, or "" if the step has no source."""
    subject_fields: ClassVar[tuple[str, ...]] = ()
    """The names of the fields whose values ``subjects`` lists."""
    completes_work: ClassVar[bool] = False
    """Set this if the step's success finishes a piece of work, such as one round of a shard move.
    The timeout then starts afresh (``watchdog.py``), so that a command can take any number of such
    steps."""
    is_irreversible: ClassVar[bool] = False
    """Set this if the step cannot be undone. The plan's warnings are then logged before it, instead
    of only at the end."""
    restarts_node: ClassVar[bool] = False
    """Whether the pod's node is expected to be unavailable afterwards (``restarts.py``)."""

    pod: str
    """The pod whose node is changed, or through whose node the cluster is changed."""

    def describe(self) -> Description:
        """Returns the step in words, by filling in the templates in ``words``."""
        verb, *templates = self.words
        return Description(verb, *(_STEP_WORDS.format(text, self) for text in templates))

    @property
    def source_pod(self) -> str | None:
        """For the JSON output: the pod from which settings, members or shards come."""
        return attrgetter(self.source_field)(self) if self.source_field else None

    @property
    def subjects(self) -> Sequence[str]:
        """For the JSON output: the databases, settings, files or node names concerned."""
        subjects = list[str]()
        for field in self.subject_fields:
            value = attrgetter(field)(self) or ()
            subjects.extend([value] if isinstance(value, str) else value)
        return subjects

    @property
    def size(self) -> int:
        """How many things the step changes, each of which extends its time limit."""
        return len(self.subjects)

    def remember(self, memory: Memory) -> Memory:
        """Returns ``memory``, updated with what later plans must know after this step's success.

        ``Memory`` is an immutable record of what this run has done, which each observation carries.
        The caller stores the result.
        """
        return memory


class WorkStep(Step, frozen=True):
    """A step whose success restarts the timeout."""

    completes_work = True


class SetupStep(Step, frozen=True):
    """A step of ``run``, which ``check`` can also report as missing."""

    symptom: ClassVar[str]
    """What ``check`` reports while the step is needed. It completes "couchdb-1 has not …"."""

    @property
    def warning(self) -> str:
        """A warning for the user once the step has succeeded, or "" if there is none."""
        return ""


class StepResult(Enum):
    """How one attempt to apply a step has ended."""

    CHANGED = auto()
    UNCHANGED = auto()
    """There was nothing to change, because another run was faster."""
    FAILED = auto()
    """The step failed, but a retry could succeed."""
    FAILED_FOR_GOOD = auto()
    """The step failed and a retry cannot help, so the command ends."""
    UNANSWERED = auto()
    """The node did not respond, so the step could still take effect. Only ``run`` uses this."""


class Outcome(Struct, frozen=True):
    """What an applier reports about one attempt to apply a step."""

    step: Step
    result: StepResult = StepResult.CHANGED
    failure: str = ""
    """Why the step failed, or "" if it succeeded."""
    status: int = 0
    """The HTTP status of CouchDB's error response, or 0 if there was none."""
