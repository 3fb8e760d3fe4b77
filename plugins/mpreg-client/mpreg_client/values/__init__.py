"""A program's values and their types. `docs/decisions/0024-typed-values.md` says why it is so.

`encoding.py` makes JSON of a value, and `changes.py` finds out whether its class would read that as an equal one.
It runs none of the program's code, which `user_code.py` finds. `trials.py` decodes the unions that need it.
`marks.py` tells a receiver what the JSON does not. `decoding.py` reads JSON as a type: with msgspec, with pydantic
(`model_json.py`), or with hooks: a program's (`hooks.py`) or those of `standard.py`.
"""
