"""Sends requests to all nodes of an observation in parallel."""
