"""Notices dead nodes. It learns how fast each node answers, and suspects a node if its silence is too unlikely."""

__version__ = "0.2.0"
