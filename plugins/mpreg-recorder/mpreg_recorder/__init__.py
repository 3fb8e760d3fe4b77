"""Flight recorder: keeps a node's latest minutes, and replays them deterministically."""

__version__ = "0.6.0"
