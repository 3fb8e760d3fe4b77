"""Whether the running test may have patched code. This imports nothing of mpreg, because every test loads it."""

patchers = []
"""The fixture `monkeypatch`, while a test has it."""
