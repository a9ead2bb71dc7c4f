"""The Job that creates CouchDB's Secret before the first pod starts."""
