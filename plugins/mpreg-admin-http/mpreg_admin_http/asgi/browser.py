"""Browser security: the rule for cross-site requests (CSRF and CORS), and the dashboard's content security policy.

A page calls the API with a token in a header, and never by a cookie. But a browser may also have a client certificate,
and on loopback a node may require no token. Both work without the page knowing a secret. So the browser has to say
where a call comes from (Fetch Metadata, https://www.w3.org/TR/fetch-metadata/).
"""

import re
from collections.abc import Callable

from mpreg_admin_http.options import AdminHttpOptions

type Header = Callable[[str], str | None]
"""Returns the value of a request's header, by its name in lower case."""

type Fields = list[tuple[str, str]]

PREFLIGHT_S = 600
"""How long a browser may reuse the response to a preflight request."""

_DEFAULT_PORT = re.compile(r"(?:(?P<http>http://.*):80|(?P<https>https://.*):443)$")

POLICY = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "referrer-policy": "no-referrer",
    "x-frame-options": "DENY",
}
"""The headers of a page. Scripts, styles and pictures are files of this node, and no text becomes HTML."""


class Sites:
    """The rule for web pages, which all listeners share: a page may call if it is of this node, or listed."""

    def __init__(self, options: AdminHttpOptions) -> None:
        self._own = frozenset(map(str.lower, options.allowed_hosts))
        self._listed = frozenset(map(_as_browsers_write, options.allowed_origins))

    def refusal(self, method: str, header: Header) -> str:
        """Return why a request is refused, or an empty text. Programs, and people who follow a link, are allowed."""
        site, origin = header("sec-fetch-site"), header("origin")
        if site is not None:
            is_page = header("sec-fetch-mode") == "navigate" and header("sec-fetch-dest") in (None, "document")
            is_visit = is_page and method in ("GET", "HEAD")  # and not a frame, which a page loads by itself
            is_foreign = site not in ("same-origin", "none") and not is_visit
        else:  # a WebSocket, or a page over plain HTTP, has only the origin (RFC 6454, section 7)
            is_foreign = origin is not None and not self._is_own(origin.partition("://")[2], header)
        if not is_foreign or self._allowed(origin):
            return ""
        page = f"a page of {origin!r:.100}" if origin else "a page of another site"
        return f"{page} may not call this node: add its origin to plugins.options.admin-http.allowed_origins"

    def cors(self, header: Header) -> Fields:
        """Return the fields that let a listed page read a response."""
        if not self._listed or not (allowed := self._allowed(header("origin"))):
            return []
        fields = [("Access-Control-Allow-Origin", allowed), ("Vary", "Origin")]
        return fields if allowed == "*" else [*fields, ("Access-Control-Allow-Credentials", "true")]

    def preflight(self, method: str, header: Header) -> Fields:
        """Return the further fields for a listed page's preflight request, which has no token. For others, none."""
        if method != "OPTIONS" or not (wanted := header("access-control-request-method")) or not self.cors(header):
            return []
        return [
            ("Access-Control-Allow-Methods", wanted),
            ("Access-Control-Allow-Headers", header("access-control-request-headers") or ""),
            ("Access-Control-Max-Age", str(PREFLIGHT_S)),
        ]

    def _is_own(self, authority: str, header: Header) -> bool:
        """A reverse proxy may have replaced `Host`. A page cannot set `X-Forwarded-Host` without a preflight."""
        return authority in self._own or authority in (header("host"), header("x-forwarded-host"))

    def _allowed(self, origin: str | None) -> str:
        return origin if origin and origin in self._listed else "*" if "*" in self._listed else ""


def _as_browsers_write(origin: str) -> str:
    return _DEFAULT_PORT.sub(r"\g<http>\g<https>", origin.lower().removesuffix("/"))


OWN_SITE = Sites(AdminHttpOptions())
