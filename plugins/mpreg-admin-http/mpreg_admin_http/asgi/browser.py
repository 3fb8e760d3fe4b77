"""Browser security: refuses cross-site requests (CSRF), and sets the content security policy of the dashboard.

A page calls the API with a token in a header, and never by a cookie. But a browser may also have a client certificate,
and on loopback a node may require no token. Both work without the page knowing a secret. So the browser has to say
where a call comes from (Fetch Metadata, https://www.w3.org/TR/fetch-metadata/).
"""

from collections.abc import Container, Mapping

_SAFE = ("GET", "HEAD", "OPTIONS")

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


def is_foreign(method: str, headers: Mapping[str, str], own_hosts: Container[str] = ()) -> bool:
    """True for a request by a page of another site. Programs, and people who follow a link, are allowed.

    `own_hosts` are the public names of a reverse proxy, which may have replaced the `Host` header.
    """
    site = headers.get("sec-fetch-site")
    if site is not None:
        is_visit = headers.get("sec-fetch-mode") == "navigate" and method in _SAFE
        return site not in ("same-origin", "none") and not is_visit
    origin = headers.get("origin")  # of older browsers, and of those that do not trust HTTP (RFC 6454, section 7)
    if origin is None or method in _SAFE:
        return False
    authority = origin.partition("://")[2]
    return authority != headers.get("host", "") and authority not in own_hosts
