"""Recognizes a secret that is none: a variable that nothing expanded, or the placeholder of an example.

Such a text is public, so it protects nothing. The rules look at the form of a text, not at its strength. A generated
secret may contain `$`, `%` or `<`.
"""

import re

_PLAIN = r"[\w .:/-]*"
"""What people write around a variable. A generated secret that has a `$` has other signs, too."""

_CODE = r"[\w .:/|'\"()\[\],=<$-]+"
"""What stands in an expression of a template, or in a command."""

_VARIABLE = re.compile(
    rf"""
      \$+(?i:env:)?[A-Za-z_][\w.-]*                              # $NAME, $env:NAME
    | {_PLAIN}\$[A-Z][A-Z0-9_]{{2,}}\b[\w .:/$-]*                # prod-$NAME
    | (?P<sign>[%!@])[A-Za-z_][\w.:()-]*(?P=sign)                # %NAME%, !NAME!, @NAME@
    | {_PLAIN}(?:
          %[A-Z][A-Z0-9_]{{2,}}% | %\(\w+\)s
        | [$\#%]?\{{[\w .:/|?-]+\}}\#?                           # ${{NAME}}, {{name}}
        | \$?\{{\{{{_CODE}\}}\}} | \{{%{_CODE}%\}} | <%{_CODE}%>  # Jinja, Helm, ERB
        | \$\({_CODE}\) | `{_CODE}` | \(\({_CODE}\)\)            # a command, Kubernetes, Concourse
      )[\w .:/${{}}%-]*
    | __[A-Z][A-Z0-9_]*__
    | (?=.*_)(?:[A-Z0-9]+_)*(?:SECRET|KEY|TOKEN|PASSWORD)(?:_[A-Z0-9]+)*  # the name of a variable alone
    | (?:env|file|vault|ssm|arn:aws|ref\+\w+):\S+ | op://.+ | ENC\[.+\] | (?:/var)?/run/secrets/\S+  # a reference
    | os\.(?:environ|getenv)\W.+ | process\.env\.\w+
    """,
    re.VERBOSE | re.ASCII,
)

_BRACKETS = re.compile(
    rf"{_PLAIN}<\w+[ _-][\w -]+>{_PLAIN}|<+(?:{_CODE}|[^<>]* [^<>]*)>+|\[[\w .-]+\]|[*.…]+", re.ASCII
)

_WORDS = re.compile(
    r"""\b(?:
      (?:change|replace|edit|fill|set)\ ?(?:me|this|it)(?:\ ?in)? | (?:changeme|replaceme)\w+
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


def why_no_secret(text: str) -> str:
    """The error message for a text that only stands for a secret, or an empty text. It never quotes the text."""
    bare = text.strip().strip("\"'")
    if _VARIABLE.fullmatch(bare):
        return (
            "expected a secret, got a variable or a reference that was not expanded; "
            "only ${NAME} is expanded, and only in the file"
        )
    if _BRACKETS.fullmatch(bare) or _has_placeholder_words(bare):
        return "expected a secret, got a placeholder; write the real one (`openssl rand -base64 32` makes one)"
    return ""


def _has_placeholder_words(text: str) -> bool:
    words = _WORD.findall(text)
    is_random = sum(len(word) <= 2 for word in words) > max(1, _SHORT_WORDS_MAX * len(words))
    return not is_random and _WORDS.search(" ".join(words).lower()) is not None
