"""Notices dead nodes. It probes them, also over other nodes, and lets a suspect defend itself."""

__version__ = "0.2.0"
