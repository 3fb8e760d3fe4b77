"""The program `mpreg`: `main`, the built-in commands `run`, `validate` and `plugins`, and what all commands share.

The operators' commands are in the parent package. Commands import what they need when they run, so that help is quick.
"""

import mpreg_core.deprecation  # noqa: F401  # resolves the old names of these modules
