"""What all commands share: the loop, verdicts, steps and the session. It knows no command."""
