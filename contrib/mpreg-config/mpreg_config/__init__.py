"""Reads a configuration file into msgspec Structs, and says everything that is wrong with it.

`yaml.py` reads the file and remembers the line of each key. `decode.py` makes Structs of it. `problems.py` says what
was expected and where, and `redact.py` keeps secrets out of what is shown. `placeholders.py` recognizes secrets
that are none. `endpoints.py` and `requirements.py` read two kinds of values.
"""

__version__ = "0.1.0"
