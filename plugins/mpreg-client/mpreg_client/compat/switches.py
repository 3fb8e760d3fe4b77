"""`MPREG_COMPAT=name,name` selects the behaviour of an earlier release where two conflict, as Go's `GODEBUG` does.

The variable is read once, at import. `docs/reference/compatibility.md` describes each switch.
"""

from os import environ
from typing import Literal, TypeAlias, get_args

from mpreg_core.errors import ConfigError, did_you_mean

Switch: TypeAlias = Literal[
    "backup-umask",
    "cluster-labels",
    "idle-streams",
    "init-hosts-only",
    "masked-secrets",
    "polled-streams",
    "second-signal-kills",
    "separate-summaries",
    "strict-deadlines",
    "uninterrupted-steps",
]


def parse(text: str) -> frozenset[str]:
    """Return the names in a text, which commas or spaces separate. Raises `ConfigError` for an unknown one."""
    names, known = text.replace(",", " ").split(), get_args(Switch)
    for name in names:
        if name not in known:
            message = f"expected names among {', '.join(known)}, got {name!r:.80}{did_you_mean(name, known)}"
            raise ConfigError(message, where="MPREG_COMPAT")
    return frozenset(names)


_enabled = parse(environ.get("MPREG_COMPAT", ""))


def is_on(switch: Switch) -> bool:
    """Return True if `MPREG_COMPAT` names the switch."""
    return switch in _enabled
