"""Parsers of the files that a node reloads: the JSON Web Key Set, and the list of revoked tokens."""

import re
import unicodedata
from typing import TYPE_CHECKING, NamedTuple

from mpreg_core.errors import ConfigError
from mpreg_core.text_files import read_text_file

if TYPE_CHECKING:
    from joserfc.jwk import KeySet

REVOKED_FILE = "security.authentication.revoked_file"
REVOKED_BYTES_MAX = 64 * 1024 * 1024
LINES_NAMED = 5
"""Maximum number of invalid lines that an error names. It counts the others."""

_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b\u200e\u200f\u2060"))
"""Left by copying from a web page, or by joining files."""

_COMMENT_LINE = ("#", ";", "//")
_ENTRY = re.compile(r"(?:-\s+)?(?P<kind>jti|sub)(?:\s*[:=]\s*|\s+)(?P<rest>\S.*)", re.IGNORECASE)
_QUOTED = re.compile(r"""["'\u201c\u2018](?P<name>(?:(?!["'][,;\s]+["']).)+?)["'\u201d\u2019][,;]?\s*(?:(?:#|//).*)?""")
_COMMENT = re.compile(r"\s+(?:#|//|;)|#\s|(?<=\S)#(?=[^#\s]+\s+[^#/;\s]|[a-z]+$)")
_DOUBTFUL = re.compile(
    r"""
      ^[^=]*[,;] | \t | \s(?:\(.*\)$|-+\s)  # a list, which `CN=Ann, O=Corp` is not, or a remark
    | ^[$<`\[{*=] | ^(?:null|None|undefined)$  # what a script or an example left
    """,
    re.VERBOSE,
)
"""A name without quotes that is allowed, but most likely not what its author meant."""

_TWO_LINES = re.compile(r"\S(?:jti|sub)(?:\s|[:=]\s)|\s(?:jti|sub)[\s:=]")
"""What `echo >>` makes of a file without a last line break. Such a name needs quotes."""

_TWO_QUOTED_LINES = re.compile(r"""["'\u201d\u2019](?:jti|sub)[\s:=]""")

_LOST_LETTER = "\N{REPLACEMENT CHARACTER}"
"""An editor writes it if it has opened the file in the wrong encoding."""

_WHOLE_TOKEN = re.compile(r"eyJ[\w-]+\.[\w-]+\.[\w-]*")


class DoubtfulNameError(ConfigError):
    """A line is applied as written, but probably revokes nothing."""


class Revocations(NamedTuple):
    """The entries of the lines that can be understood, and the errors about the others and about doubtful ones.

    `may_be_cut` is true if the file does not end with a line break.
    """

    entries: frozenset[tuple[str, str]]
    errors: list[ConfigError]
    may_be_cut: bool = False


def public_keys(file: str | None) -> KeySet:
    """The public keys in a JSON Web Key Set (RFC 7517). Raises `ConfigError`."""
    from joserfc.jwk import KeySet  # revocations need no extra `jwt`

    from mpreg_node.security.key_sets import KEY_SET_BYTES_MAX, parse_key_set

    if file is None:
        return KeySet([])
    where = "security.authentication.keys_file"
    try:
        return parse_key_set(_read(file, KEY_SET_BYTES_MAX, where))
    except ValueError as error:
        raise ConfigError(f"expected a JSON Web Key Set in {file}: {error}", where=where) from None


def read_revocations(file: str | None) -> Revocations:
    """Read revocations, one a line: `jti ID` for one token, `sub NAME` for a client's tokens and certificates."""
    if file is None:
        return Revocations(frozenset(), [])
    try:
        text = _read(file, REVOKED_BYTES_MAX, REVOKED_FILE)
    except ConfigError as error:
        return Revocations(frozenset(), [error])
    found: set[tuple[str, str]] = set()
    wrong: list[int] = []
    doubtful: list[int] = []
    for number, raw in enumerate(text.translate(_INVISIBLE).splitlines(), 1):
        line = raw.strip()
        if line and not line.startswith(_COMMENT_LINE):
            entries, is_doubtful = _entries(line)
            found |= entries
            if not entries:
                wrong.append(number)
            elif is_doubtful:
                doubtful.append(number)
    errors: list[ConfigError] = []
    if wrong:
        remedy = "write one a line, in UTF-8, and a name that contains `sub` or `jti` in quotes"
        message = f"expected `jti ID` or `sub NAME` in line {_listed(wrong)} of {file}; {remedy}"
        errors.append(ConfigError(message, where=REVOKED_FILE))
    if doubtful:
        message = (
            f"expected one name in line {_listed(doubtful)} of {file}, got what looks like a list, a remark or a "
            "placeholder; write one a line and remarks after ` #`, or put the name in quotes if it is right"
        )
        errors.append(DoubtfulNameError(message, where=REVOKED_FILE))
    return Revocations(frozenset(found), errors, may_be_cut=not text.endswith("\n"))


def _listed(numbers: list[int]) -> str:
    more = f" and {len(numbers) - LINES_NAMED} more" if len(numbers) > LINES_NAMED else ""
    return ", ".join(map(str, numbers[:LINES_NAMED])) + more


def _entries(line: str) -> tuple[set[tuple[str, str]], bool]:
    """Return the revocations of a line, none if it is invalid, and whether its name is doubtful.

    A name may contain spaces and `#`. So `sub agent #3` has two readings, and both are revoked. Quotes leave only one.
    """
    entry = _ENTRY.fullmatch(line)
    if entry is None:
        return set(), False
    kind, rest = entry["kind"].lower(), entry["rest"]
    if quoted := _QUOTED.fullmatch(rest):
        names = [quoted["name"]]
        if _TWO_QUOTED_LINES.search(names[0]):
            return set(), False
    else:
        names = [*(rest[: comment.start()] for comment in _COMMENT.finditer(rest)), rest]
        names.append(names[0].rstrip(",;"))
        if names[0].strip("\"'#") == "" or names[0][0] in "\"'" or (kind == "jti" and len(names[0].split()) > 1):
            return set(), False
        if _TWO_LINES.search(names[-1]):
            return set(), False
    is_doubtful = not quoted and _DOUBTFUL.search(names[-1]) is not None
    if kind == "jti" and not quoted:  # an id hardly has a `#`
        names.append(rest.partition("#")[0].strip())
    if _LOST_LETTER in names[0] or _WHOLE_TOKEN.fullmatch(names[0]):
        return set(), False
    composed = [unicodedata.normalize(form, name) for name in names for form in ("NFC", "NFD")]
    return {(kind, name) for name in (*names, *composed) if name}, is_doubtful


def _read(file: str, bytes_max: int, where: str) -> str:
    try:
        return read_text_file(file, bytes_max)
    except OSError as error:
        raise ConfigError(f"cannot read {file}: {error.strerror or error}", where=where) from None
