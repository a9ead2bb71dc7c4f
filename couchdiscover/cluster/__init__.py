"""The records of what is known about a cluster. Nothing here sends a request."""
