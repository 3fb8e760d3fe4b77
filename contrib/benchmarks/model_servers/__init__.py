"""The parts of `trace_replay.py`: its cases, the processes that balance, and the servers and callers of each way."""
