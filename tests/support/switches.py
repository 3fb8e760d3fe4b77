"""The switches of `MPREG_COMPAT` in this process."""

from unittest.mock import patch

from mpreg_client.compat import switches


def switched(text):
    """A context in which the variable has this value."""
    return patch.object(switches, "_enabled", switches.parse(text))
