"""The key set of an identity provider, fetched from its URL and refreshed in the background.

Verifying a token never waits for the network. A thread fetches the set at the first use, then at each interval, and
if a token names an unknown key (OpenID Connect Core 1.0, section 10.1.1). Anybody can send such a token, so these
fetches are rate-limited. After a failure, the last key set stays in use.
"""

import json
import logging
import time
import urllib.request
from collections.abc import Callable
from http.client import HTTPException
from threading import Thread
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

from joserfc.jwk import KeySet

from mpreg_core import __version__
from mpreg_core.names import is_loopback
from mpreg_node.config.decode import without_user
from mpreg_node.security.key_sets import KEY_SET_BYTES_MAX, parse_key_set

logger = logging.getLogger("mpreg.tokens")

DISCOVERY_PATH = "/.well-known/openid-configuration"
ACCEPT = "application/json, application/jwk-set+json, */*;q=0.1"
"""Kubernetes offers its key set only as the second (RFC 7517, section 8.5.1). The content decides, not its type."""

TIMEOUT_S = 5.0
"""Timeout of connecting, and of each read."""

STUCK_S = 30.0
"""A fetch that takes longer counts as failed, and the next one starts."""

REFETCH_S = 5.0
"""Least time between two fetches for unknown keys, and the time until the retry after a failure."""


class IssuerKeys:
    """The keys at `url`, or without one, those that the issuer's discovery document names.

    `keys` is empty until a fetch has succeeded. `error` says why the last fetch failed, and is empty if it did not.
    """

    def __init__(
        self, issuer: str, url: str | None, interval_s: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.keys = KeySet([])
        self.error = ""
        self.interval_s = interval_s
        self._issuer, self._url, self._clock = issuer, url, clock
        self._fetcher: Thread | None = None
        self._started_s = self._ended_s = self._unknown_key_s = float("-inf")

    @property
    def is_fetching(self) -> bool:
        """True while a fetch is in progress."""
        return self._fetcher is not None and self._fetcher.is_alive()

    def refresh_if_due(self) -> None:
        """Start a fetch if the interval has passed, or the time until the retry."""
        now_s = self._clock()
        if not self.is_fetching:
            if now_s - self._ended_s >= (min(REFETCH_S, self.interval_s) if self.error else self.interval_s):
                self._start()
        elif now_s - self._started_s >= STUCK_S:
            self._fail(f"no complete response within {STUCK_S:g} s")
            self._start()

    def on_unknown_key(self) -> None:
        """Start a fetch, within the rate limit."""
        if not self.is_fetching and self._clock() - self._unknown_key_s >= REFETCH_S:
            self._unknown_key_s = self._clock()
            self._start()

    def problem(self) -> str:
        """Return the reason for the health check, or an empty text."""
        if self.error:
            effect = "the keys of the last fetch stay in use" if self.keys else "its tokens are refused"
            return f"{self.error}; {effect}"
        return "" if self.keys else f"the keys of {self._issuer} have not been fetched yet"

    def _start(self) -> None:
        self._started_s = self._clock()
        self._fetcher = Thread(target=self._fetch, args=(self._started_s,), name="mpreg-issuer-keys", daemon=True)
        self._fetcher.start()

    def _fetch(self, started_s: float) -> None:
        keys, why = None, ""
        try:
            keys = fetch_key_set(self._issuer, self._url)
        except ValueError as error:
            why = str(error)
        if started_s != self._started_s:  # it was given up
            return
        self._ended_s = self._clock()
        if keys is None:
            self._fail(why)
            return
        if self.error or keys != self.keys:
            text = "fetched the keys of %s: %s"
            names = ", ".join(repr(key.kid) for key in keys)[:500]
            logger.info(text, self._issuer, names, extra={"event": "IssuerKeysFetched"})
        self.keys, self.error = keys, ""

    def _fail(self, why: str) -> None:
        error = f"cannot fetch the keys of {self._issuer}: {why}"
        if error != self.error:
            logger.error("%s", error, extra={"event": "IssuerKeysFailed"})
        self.error = error


_in_use: WeakValueDictionary[tuple[str, str | None], IssuerKeys] = WeakValueDictionary()


def issuer_keys(issuer: str, url: str | None, interval_s: float) -> IssuerKeys:
    """Return the process's one instance for a provider, so that a reload keeps the keys while the provider is down."""
    keys = _in_use.setdefault((issuer, url), IssuerKeys(issuer, url, interval_s))
    keys.interval_s = interval_s
    return keys


def fetch_key_set(issuer: str, url: str | None) -> KeySet:
    """Fetch a key set, directly or by OpenID Connect Discovery 1.0. Raises `ValueError` with the URL and the cause."""
    at = url or issuer.rstrip("/") + DISCOVERY_PATH
    body = _get(at)
    document = _json_object(body)
    if "jwks_uri" in document:
        if url is None and document.get("issuer") != issuer:  # section 4.3
            got = f"{document.get('issuer')!r:.200}"
            raise ValueError(f"{at}: expected the issuer {issuer!r}, got {got}; write it exactly as the provider does")
        at = _checked(at, str(document["jwks_uri"]))
        body = _get(at)
    try:
        return parse_key_set(body)
    except ValueError as error:
        raise ValueError(f"{at}: expected a JSON Web Key Set or a discovery document: {error}") from None


def _json_object(body: bytes) -> dict[str, Any]:
    try:
        found = json.loads(body)
    except ValueError, RecursionError:
        return {}
    return found if isinstance(found, dict) else {}


def _checked(source: str, target: str) -> str:
    """Return the URL to which `source` refers. Raises `ValueError` if it is less secure."""
    schemes = sorted({"https", urlsplit(source).scheme})
    if urlsplit(target).scheme not in schemes:
        raise ValueError(f"{source}: expected it to name a URL with {' or '.join(schemes)}, got {target!r:.200}")
    return target


class _Redirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(
        self, req: urllib.request.Request, fp: Any, code: int, msg: str, headers: Any, newurl: str
    ) -> urllib.request.Request | None:
        """Follow a redirect, but not from HTTPS to another scheme."""
        fp.close()  # urllib would read the whole body
        return super().redirect_request(req, fp, code, msg, headers, _checked(req.full_url, newurl))


def _get(url: str) -> bytes:
    proxies = urllib.request.ProxyHandler({} if is_loopback(urlsplit(url).hostname or "") else None)
    request = urllib.request.Request(url, headers={"accept": ACCEPT, "user-agent": f"mpreg/{__version__}"})
    try:
        with urllib.request.build_opener(proxies, _Redirects).open(request, timeout=TIMEOUT_S) as response:
            body: bytes = response.read(KEY_SET_BYTES_MAX + 1)
    except HTTPError as error:
        error.close()
        raise ValueError(f"{url}: expected status 200, got {error.code}") from None
    except (OSError, HTTPException) as error:
        cause = error.reason if isinstance(error, URLError) else error
        why = str(getattr(cause, "strerror", None) or cause).lower()[:200]
        advice = "; set SSL_CERT_FILE to the provider's CA certificate" if "certificate verify" in why else ""
        raise ValueError(f"{without_user(url)}: {why}{advice}") from None
    if len(body) > KEY_SET_BYTES_MAX:
        raise ValueError(f"{url}: expected at most {KEY_SET_BYTES_MAX} bytes, got more")
    return body
