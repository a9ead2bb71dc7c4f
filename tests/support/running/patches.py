"""Changes to the program in a separate process: ``start(sandbox, …, TEST_PATCHES="name name")``."""

from couchdiscover.commands.move import seeding


def seed_small_files() -> None:
    """Lets ``--copy-files`` seed each file that is not tiny (``SourceState.is_tiny``)."""
    seeding.FEWEST_DOCUMENTS = 1
