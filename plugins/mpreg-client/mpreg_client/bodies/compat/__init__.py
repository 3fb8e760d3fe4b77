"""Bodies as 0.3.0 has them: the caller polls a private service of the instance (`compat/polling.py`)."""
