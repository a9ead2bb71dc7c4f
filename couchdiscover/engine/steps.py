"""What all steps have in common. Each command has its own steps, in its ``steps.py``."""

from collections.abc import Sequence
from enum import Enum, auto
from operator import attrgetter
from string import Formatter
from typing import Any, ClassVar

from msgspec import Struct

from couchdiscover.cluster.observation import Memory
from couchdiscover.output.listing import counted, describe_size, join_names


class Verb(Enum):
    """The verbs of steps. The value is the past tense."""

    ADD = "added"
    COPY = "copied"
    CREATE = "created"
    DELETE = "deleted"
    ENABLE = "enabled"
    END = "ended"
    FINISH = "finished"
    REMOVE = "removed"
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
    """A step in words: a verb, the rest of the sentence, and the reason if it is not obvious."""

    verb: Verb
    rest: str
    reason: str = ""

    @property
    def action(self) -> str:
        """For example "add couchdb-1 to the cluster", as in "Failed to …"."""
        return f"{self.verb.name.lower()} {self.rest}"

    @property
    def planned(self) -> str:
        """The sentence for a step that is still to do."""
        reason = f": {self.reason}" if self.reason else ""
        return f"{self.verb.name.capitalize()} {self.rest}{reason}."

    @property
    def completed(self) -> str:
        """The sentence for a step that is done."""
        return f"{self.verb.value.capitalize()} {self.rest}."


class _StepWords(Formatter):
    """Knows three formats: ``names`` for a list, ``size`` for bytes, and a noun to count a list."""

    def format_field(self, value: Any, format_spec: str) -> str:
        if format_spec == "names":
            return join_names(value)
        if format_spec == "size":
            return describe_size(value)
        return counted(len(value), format_spec) if format_spec else str(value)


_STEP_WORDS = _StepWords()


class Step(Struct, frozen=True):
    """One change. ``pod`` is the pod whose node changes, or through which the cluster changes."""

    key: ClassVar[str]
    """The name in the JSON output (docs/reference/output.md)."""
    words: ClassVar[tuple[Verb, *tuple[str, ...]]]
    """The fields of its ``Description``. In the texts, ``{0.pod}`` is the step's ``pod``."""
    source_field: ClassVar[str] = ""
    """The name of the field from which ``source_pod`` comes."""
    subject_fields: ClassVar[tuple[str, ...]] = ()
    """The names of the fields from which ``subjects`` comes."""
    completes_work: ClassVar[bool] = False
    """Whether the work after its success is new work (``watchdog.py``). So a move can have any
    number of steps."""
    is_irreversible: ClassVar[bool] = False
    """Whether warnings are logged before it, and not only at the end."""
    restarts_node: ClassVar[bool] = False
    """Whether the pod's node is expected to be unavailable afterwards (``restarts.py``)."""

    pod: str

    def describe(self) -> Description:
        """Says what the step does."""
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

    def remember(self, memory: Memory) -> Memory:
        """Returns what the run remembers after this step has succeeded."""
        return memory


class SetupStep(Step, frozen=True):
    """A step of ``run``."""

    symptom: ClassVar[str]
    """What ``check`` says while the step is needed. It continues "couchdb-1 has not"."""

    @property
    def warning(self) -> str:
        """What the user must know once the step has succeeded, or ""."""
        return ""


class StepResult(Enum):
    """How a step has ended."""

    CHANGED = auto()
    UNCHANGED = auto()
    """There was nothing to change, because another run was faster."""
    FAILED = auto()
    FAILED_FOR_GOOD = auto()
    """Another try cannot help."""
    UNANSWERED = auto()
    """``run`` got no answer, so the step could still take effect."""


class Outcome(Struct, frozen=True):
    """The end of a step. ``failure`` says why it failed, and is empty if it succeeded. ``status``
    is as in ``CouchFailure``."""

    step: Step
    result: StepResult = StepResult.CHANGED
    failure: str = ""
    status: int = 0
