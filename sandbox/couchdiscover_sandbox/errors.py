"""The error that all parts of the sandbox raise on purpose."""


class SandboxError(Exception):
    """The sandbox cannot do what was asked. The text is a complete message."""
