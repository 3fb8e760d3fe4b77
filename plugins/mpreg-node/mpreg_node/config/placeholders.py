"""Detects invalid secrets: an unexpanded variable, or the placeholder of an example.

Such a text is public, so it protects nothing. The rules look at the form of a text, not at its strength. A generated
secret may contain `$`, `%` or `<`.
"""

import re
from itertools import pairwise

_PLAIN = r"[\w .:/-]*"
"""Text around a variable. A generated secret with a `$` has other symbols too."""

_CODE = r"[\w .:/|'\"()\[\],=<$-]+"
"""Contents of a template expression or a command."""

_REFERENCE = re.compile(
    rf"""
      (?:\w+=)?[\\{{]*\$+\{{?[A-Z][A-Z0-9]*(?:_[A-Z0-9]+)+[}};,=]*  # $A_NAME, also escaped or with a brace missing
    | \\?\$\w*\{{[A-Za-z_/].*\}} | \$\(\w+\ .+\) | \$ANSIBLE_VAULT;.+  # all of it is one expression
    | \{{\{{\ .+\ \}}\}}
    | {_PLAIN}(?:
          \$\{{[\w .:/|?-]+\}} | %\(\w+\)s
        | \$?\{{\{{{_CODE}\}}\}} | \{{%{_CODE}%\}} | <%{_CODE}%>  # Jinja, Helm, ERB
      )[\w .:/${{}}%-]*
    | (?:env|file|vault|ssm|arn:aws|secretKeyRef|ref\+\w+):\S+ | (?:op|sm|gcpsm|awssm|secret)://.+ | ENC\[.+\]
    | <path:.+> | @Microsoft\.KeyVault\(.+\) | projects/[\w-]+/secrets/\S+
    | @?(?:/var)?/(?:run|etc|mnt|opt|home|root|vault|secrets)/[\w.@/-]+  # the file that has the secret
    | os\.(?:environ|getenv)\W.+ | process\.env\.\w+ | (?i:env|getenv)[(\[]['"]?\w+['"]?[)\]]
    | openssl\ rand\ .+
    """,
    re.VERBOSE | re.ASCII | re.DOTALL,
)
"""Forms that no generator makes by chance. They may contain random text, such as the id of a vault."""

_VARIABLE = re.compile(
    rf"""
      \\?\$+(?i:env:)?[A-Za-z_][\w.-]*                           # $NAME, $env:NAME
    | {_PLAIN}\$(?:[A-Z][A-Z0-9_]{{2,}}|[a-z]+(?:_[a-z]+)+)\b[\w .:/$-]*  # prod-$NAME
    | (?P<sign>[%!@])[A-Za-z_][\w.:()-]*(?P=sign)                # %NAME%, !NAME!, @NAME@
    | {_PLAIN}(?:
          %[A-Z][A-Z0-9_]{{2,}}% | [\#%]?\{{[\w .:/|?-]+\}}\#?    # {{name}}
        | \$\({_CODE}\) | `{_CODE}` | \(\({_CODE}\)\)            # a command, Kubernetes, Concourse
      )[\w .:/${{}}%-]*
    | __[A-Z][A-Z0-9_]*__
    | (?=.*_)(?:[A-Z0-9]+_)*(?:SECRET|KEY|TOKEN|PASSWORD)(?:_[A-Z0-9]+)*  # the name of a variable alone
    """,
    re.VERBOSE | re.ASCII,
)
"""Forms that a generated secret may have, too: one in 70 begins with `$`. So these count only if they are words."""

_BRACKETS = re.compile(
    rf"{_PLAIN}<\w+[ _-][\w -]+>{_PLAIN}|<+(?:{_CODE}|[^<>]* [^<>]*)>+|\[[\w .-]+\]|[*.…]+", re.ASCII
)

_WORDS = re.compile(
    r"""\b(?:
      (?:change|replace|edit|fill|set)\ ?(?:me|this)(?:\ ?in)? | (?:change|replace|fill)\ ?it
    | (?:changeme|replaceme)\w+ | generate\ (?:\w+\ ){0,3}(?:with|using) | sensitive\ value
    | (?:change|replace)\ (?:with|in|before|for) | to\ be\ (?:changed|replaced|set|filled)
    | placeholder | redacted | todo | fixme | tbd
    | your\ (?:\w+\ ){0,5}(?:secret|key|token|password)
    | (?:secret|key|token|password)\ (?:goes\ )?here | (?:insert|put|paste|enter)\ (?:\w+\ ){0,8}here
    | a\ string\ secret\ at\ least\ 256\ bits\ long
    )\b""",
    re.VERBOSE,
)
"""In lower case, with one space between words. The last one is the example of jwt.io."""

_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|[0-9]+")
_SHORT_WORDS_MAX = 0.5
"""If a larger share of the words has one or two characters, the text is random, and a word in it is chance."""

_AROUND = " \t\r\n\"'\u00a0\u2018\u2019\u201c\u201d\u200b\ufeff"
"""Characters that files, shells and word processors leave around a value."""

_RUN = re.compile(r"[A-Za-z0-9]+")
_TELLING = re.compile(r"secret|key|token|passw|jwt", re.IGNORECASE)
_CHANGES_MIN = 6
"""Changes between lower case, upper case and digits that mark a text as random. 32 random characters have about 14."""


def why_no_secret(text: str) -> str:
    """The error message for a text that only stands for a secret, or an empty text. It never quotes the text."""
    bare = text.strip(_AROUND)
    is_generated = _is_generated(bare)
    if _REFERENCE.fullmatch(bare) or (not is_generated and _VARIABLE.fullmatch(bare)):
        return (
            "expected a secret, got a variable or a reference that was not expanded; "
            "only ${NAME} is expanded, and only in the file"
        )
    if (text and not bare) or (not is_generated and _BRACKETS.fullmatch(bare)) or _has_placeholder_words(bare):
        return "expected a secret, got a placeholder; write the real one (`openssl rand -base64 32` makes one)"
    return ""


def _is_generated(text: str) -> bool:
    """Names in camel case do not count: they have long words, or one such as `key`."""
    runs = [_WORD.findall(run) for run in _RUN.findall(text) if not _TELLING.search(run)]
    changes = sum(min(len(one), len(other)) <= 2 for words in runs for one, other in pairwise(words))
    return changes >= _CHANGES_MIN


def _has_placeholder_words(text: str) -> bool:
    words = _WORD.findall(text)
    is_random = sum(len(word) <= 2 for word in words) > max(1, _SHORT_WORDS_MAX * len(words))
    return not is_random and _WORDS.search(" ".join(words).lower()) is not None
