"""Client of a node's HTTP API for commands: calls, event streams, and error messages."""

import json
import re
import socket
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlsplit

import typer

from mpreg_cli.common import interruptible
from mpreg_cli.program.exits import NO, UNREACHABLE, fail
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    import httpx2

    from mpreg_cli.common.credentials import Credentials

type Answer = Any
"""JSON as the API sent it."""

API_URL = "http://127.0.0.1:8080"
API_URL_V6 = "http://[::1]:8080"
CONNECT_S = 5.0
ANSWER_S = 15.0
QUIET_S = 45.0
"""A stream that sends nothing for so long is lost: the API sends a comment every 15 s."""

KEEPALIVE_S, SILENT_S = 1, 8.0
"""A stream is lost sooner if the node's machine does not even answer TCP keepalives."""

EVENT_BYTES_MAX = 16 << 20
"""One event of a stream. A value or message of 1 MiB may need six times as much as JSON."""

_REASON = re.compile(r"^\[[^]]*\] ?|\.? \(_ssl\.c:\d+\)$")
_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
"""OpenSSL's errors for a plaintext response to a handshake. They differ by version."""
_CHECK_URL = "check that --api or MPREG_API has the node's listen_port and the right scheme, http:// or https://"


class Refused(Exception):
    """The node responded with an error. `code` is its code, if the whole response was that error."""

    def __init__(self, text: str, code: str = "") -> None:
        super().__init__(text)
        self.code = code


class Unreachable(Exception):
    """No node responded at the URL. `quiet` is true if an open stream timed out."""

    def __init__(self, text: str, *, quiet: bool = False) -> None:
        super().__init__(text)
        self.quiet = quiet


class Renewed(Unreachable):
    """A stream has ended with its token or certificate, and the files have a newer one."""


class NodeHttp:
    """One node's API at `url`. Raises `typer.BadParameter` if the URL or a needed credential is invalid.

    `token` and `tls_files` (CA, certificate, key) override the environment. Each call uses the files' current content.
    """

    def __init__(self, url: str, token: str, *tls_files: str) -> None:
        from mpreg_cli.common.credentials import CredentialSource

        if url == API_URL and not _has_ipv4_loopback():
            url = API_URL_V6
        self.url = (url if "://" in url else f"http://{url}").rstrip("/")
        host = _host(self.url)
        self._is_https = urlsplit(self.url).scheme == "https"
        self._has_responded = False
        self._source = CredentialSource(token, *tls_files, host=host, is_https=self._is_https)
        self._is_local = self._source.is_local
        self._credentials = self._source.current()
        self._client = self._new_client(self._credentials)

    def _new_client(self, credentials: Credentials) -> httpx2.Client:
        import httpx2

        token, tls = credentials
        try:
            verify = (tls or httpx2.create_ssl_context()) if self._is_https else False
        except OSError as error:
            raise typer.BadParameter(f"expected a file with CAs: {error}", param_hint="SSL_CERT_FILE") from None
        headers = {"accept": "application/json", "user-agent": "mpreg-cli"}
        return httpx2.Client(
            headers=headers | ({"authorization": f"Bearer {token}"} if token else {}),
            timeout=ANSWER_S,
            trust_env=not self._is_local,  # no proxy stands between this machine and itself
            verify=verify,
        )

    def _renew(self) -> None:
        """Use new connections if the credentials have changed. An open one would keep the old certificate."""
        if (credentials := self._source.current()) != self._credentials:
            self._client.close()
            self._credentials, self._client = credentials, self._new_client(credentials)

    def close(self) -> None:
        """Close the connections."""
        self._client.close()

    def get(self, path: str, *, also: Sequence[int] = (), timeout_s: float = ANSWER_S, **query: object) -> Answer:
        """Read. `also` are statuses beside 2xx that carry a proper answer; a query of None is left out."""
        return self.call("GET", path, also=also, timeout_s=timeout_s, **query)

    def call(
        self,
        method: str,
        path: str,
        *,
        body: Answer = None,
        also: Sequence[int] = (),
        timeout_s: float = ANSWER_S,
        **query: object,
    ) -> Answer:
        """One call; gives the decoded answer. Raises `Refused` and `Unreachable`."""
        import httpx2

        self._renew()
        content = None if body is None else _encoded(body)
        timeout = httpx2.Timeout(timeout_s, connect=min(timeout_s, CONNECT_S))
        with self._reaching(timeout_s, method):
            response = self._client.request(
                method, self.url + path, content=content, params=_params(query), timeout=timeout
            )
        self._has_responded = True
        return self._answer(response, also)

    def stream(
        self,
        path: str,
        query: Mapping[str, object],
        *,
        on_open: Callable[[], None] = lambda: None,
        last_id: str = "",
        quiet_s: float = QUIET_S,
    ) -> Generator[httpx2.ServerSentEvent]:
        """The events of a stream after the one called `last_id`. Raises `Refused`, and `Unreachable` however it ends.

        `on_open` is called once the node streams; `quiet_s` is how long it may then send nothing.
        """
        import httpx2

        from mpreg_core.sockets import keep_alive

        headers = {"accept": "text/event-stream"} | ({"last-event-id": last_id} if last_id else {})
        timeout = httpx2.Timeout(ANSWER_S, connect=CONNECT_S)
        opened = False
        self._renew()
        try:
            with (
                self._reaching(ANSWER_S),
                self._client.stream(
                    "GET", self.url + path, params=_params(query), headers=headers, timeout=timeout
                ) as response,
            ):
                if not response.headers.get("content-type", "").startswith("text/event-stream"):
                    response.read()
                    raise self._odd(response) if response.is_success else self._refusal(response)
                opened = self._has_responded = True
                if (network := response.extensions.get("network_stream")) is not None:
                    keep_alive(network.get_extra_info("socket"), KEEPALIVE_S, SILENT_S)
                    network.read = interruptible.reader(network.read)
                on_open()
                response.request.extensions["timeout"]["read"] = quiet_s  # for the body: the head may take longer
                with self._reaching(quiet_s):
                    for frame in httpx2.EventSource(response, EVENT_BYTES_MAX):
                        if frame.event == "error":
                            raise self._stream_error(json.loads(frame.data)["error"])
                        if frame.event == "drain":
                            break
                        yield frame
        except Unreachable as error:
            error.quiet = error.quiet and opened
            raise
        raise Unreachable(f"{self.url}: the node closed the stream")

    def _stream_error(self, error: Answer) -> Exception:
        if error["code"] == "unauthenticated" and self._source.current() != self._credentials:
            return Renewed(f"{self.url}: the stream ended with the previous credentials; run the command again")
        return Refused(error_text(error))

    def _answer(self, response: httpx2.Response, also: Sequence[int]) -> Answer:
        if not (response.is_success or response.status_code in also):
            raise self._refusal(response)
        try:
            return json.loads(response.content)
        except ValueError:
            raise self._odd(response) from None

    def _refusal(self, response: httpx2.Response) -> Exception:
        if response.status_code in (401, 403):
            self._source.require_identity()
        try:
            error = json.loads(response.content)["error"]
            return Refused(error_text(error), error["code"])
        except ValueError, KeyError, TypeError:
            return self._odd(response)

    def _odd(self, response: httpx2.Response) -> Unreachable:
        kind = response.headers.get("content-type", "no content type")
        return Unreachable(
            f"{self.url}: expected the response of an mpreg node, got status {response.status_code} with {kind}; pass "
            "a node's listen_port in --api or MPREG_API"
        )

    @contextmanager
    def _reaching(self, timeout_s: float, method: str = "GET") -> Iterator[None]:
        """Map transport errors to `Unreachable`."""
        import httpx2

        effect = "" if method == "GET" else "; the operation may have taken effect"
        try:
            yield
        except (httpx2.ConnectError, httpx2.ConnectTimeout) as error:
            reason = _REASON.sub("", str(error)).lower() or f"no connection within {CONNECT_S:.0f} s"
            advice = "check that a node with mpreg-admin-http runs there, or set --api or MPREG_API"
            if trouble := _tls_trouble(error, self._source.ca_file):
                self._source.require_tls()
            raise Unreachable(f"cannot reach {self.url}: {trouble or f'{reason}; {advice}'}") from None
        except httpx2.ReadTimeout:
            raise Unreachable(f"{self.url}: no response within {timeout_s:g} s{effect}", quiet=True) from None
        except (httpx2.TransportError, httpx2.DecodingError) as error:
            if trouble := _tls_trouble(error, self._source.ca_file):
                self._source.require_tls()
                raise Unreachable(f"cannot reach {self.url}: {trouble}") from None
            reason = (_REASON.sub("", str(error)) or type(error).__name__).rstrip(".")
            raise Unreachable(f"{self.url}: the connection broke: {reason}{effect}{self._advice()}") from None

    def _advice(self) -> str:
        """Return the likely cause of a broken connection. A server that refuses a certificate may send no alert."""
        from mpreg_cli.common.credentials import has_expired
        from mpreg_client.connection.remedies import REPLACE_OWN, invalid_period

        cert_file = self._source.cert_file
        if cert_file and (problem := invalid_period(cert_file, self._source.ca_file)):
            return f"; {problem}"
        if has_expired(self._credentials.token):
            return "; the token has expired: repeat the command with one that lasts long enough"
        if self._has_responded:
            return ""
        return f"; unless the node has just stopped, {REPLACE_OWN}" if cert_file else f"; {_CHECK_URL}"


def _tls_trouble(error: BaseException | None, ca_file: str) -> str:
    """Return the reason and the remedy if a TLS handshake caused the error, and else an empty text."""
    from ssl import SSLError

    while error is not None and not isinstance(error, SSLError):
        error = error.__cause__ or error.__context__
    if error is None:
        return ""
    from mpreg_client.connection.remedies import remedy_of

    if getattr(error, "reason", None) in _NOT_TLS:
        return f"the port does not speak TLS; {_CHECK_URL}"
    remedy = remedy_of(error, ca_file)
    return remedy and f"{_REASON.sub('', str(error)).lower()}; {remedy}"


def _encoded(body: Answer) -> bytes:
    """Return a body as JSON. Raises `Refused` for a value that a node could only call malformed."""
    try:
        return json.dumps(body, allow_nan=False, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise Refused("invalid: expected texts in UTF-8, got other bytes; nothing was sent") from None
    except ValueError:
        raise Refused("invalid: expected finite numbers, got an infinity or NaN; nothing was sent") from None


def _utf_8(text: str) -> str:
    """Return an argument for a URL. Raises `BadParameter` if the shell passed bytes of another encoding."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise typer.BadParameter(f"expected UTF-8, got other bytes in {text!a:.80}") from None
    return text


def segment(text: str) -> str:
    """A text as one segment of a URL's path; dots alone would be taken for the folder above."""
    quoted = quote(_utf_8(text), safe="")
    return quoted if quoted.strip(".") else quoted.replace(".", "%2E")


def error_text(error: Answer) -> str:
    """An API's error in words: code, message, where, whether it may have taken effect, and if a retry makes sense."""
    message, place = error["message"], error.get("where")
    is_named = message.startswith(f"{place} ") or repr(place) in message
    where = f" ({place})" if place and not is_named else ""
    is_definite, may_retry = error.get("definite", True), error.get("retryable")
    effect = "" if is_definite else "the operation may have taken effect; "
    if not may_retry:
        retry = "a retry will not help"
    else:
        retry = "a retry may succeed" if is_definite else "retry only if the operation is idempotent"
    if delay_s := error.get("retry_after_s"):
        retry += f" after {delay_s:g} s"
    response = "".join(
        f"\n{name}: {json.dumps(error[name], ensure_ascii=False)}"
        for name in ("status", "body", "body_base64", "name", "fields")
        if error.get(name) is not None
    )
    return f"{error['code']}: {message}{where}; {effect}{retry}{response}"


@contextmanager
def reaching(api: str, token: str, *tls_files: str) -> Iterator[NodeHttp]:
    """Open a node's API for a command. An error response exits with 1, and no response with 3."""
    node = NodeHttp(api, token, *tls_files)
    try:
        yield node
    except Refused as error:
        fail("\n".join(map(clean, str(error).split("\n"))), NO)  # a configuration may have several problems
    except Unreachable as error:
        fail(clean(str(error)), UNREACHABLE)
    finally:
        node.close()


def _params(query: Mapping[str, object]) -> dict[str, str | list[str]]:
    """A list repeats its parameter."""
    words = {True: "true", False: "false"}

    def text(value: object) -> str:
        return words[value] if isinstance(value, bool) else _utf_8(str(value))

    return {
        name: [*map(text, value)] if isinstance(value, list) else text(value)
        for name, value in query.items()
        if value is not None
    }


def _host(url: str) -> str:
    """The host of an API's URL."""
    try:
        parts = urlsplit(url)
        host, user, _ = parts.hostname, parts.username, parts.port
    except ValueError:
        host = user = None
    if user is not None:  # not shown: a password may be in it
        raise typer.BadParameter("expected a URL without user and password; use --token", param_hint="--api")
    if host is None or parts.scheme not in ("http", "https"):
        raise typer.BadParameter(f"expected a URL such as http://HOST:8080, got {url!r}", param_hint="--api")
    return host


def _has_ipv4_loopback() -> bool:
    """True if the machine has an IPv4 loopback address. Otherwise its node listens on `::1`."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind(("127.0.0.1", 0))
    except OSError:
        return False
    return True
