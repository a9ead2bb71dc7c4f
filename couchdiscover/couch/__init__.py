"""CouchDB's HTTP API, without decisions. ``reader.py`` reads, and only ``writer.py`` writes."""
