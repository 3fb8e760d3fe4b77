"""The connection of a host that has no CA certificate yet, only the hash of its key.

The first request trusts anybody, sends nothing, and fetches the root. The token goes out on a second connection, after
the handshake has shown a global hub under that root. Any other holder of a certificate could have stolen the token.
"""

import json
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPException, HTTPSConnection
from urllib.parse import urlsplit

import msgspec
import typer
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from mpreg_cli.common.http import ANSWER_S, EVENT_BYTES_MAX, Answer, error_text
from mpreg_cli.common.options import TIMEOUT_S_MAX
from mpreg_cli.program.exits import UNREACHABLE, fail
from mpreg_cli.program.text import clean
from mpreg_client.connection.remedies import EXPIRED, NOT_YET_VALID, remedy_of
from mpreg_client.connection.tls import context_of
from mpreg_core import ForbiddenError
from mpreg_core.api.identity import identify
from mpreg_core.sockets import reason_of
from mpreg_node.security.authority import pin_of
from mpreg_node.security.joining import Admitted

_UNSENT = "the token was not sent; check the URL and --root"


class PinnedHub:
    """The hub at `url`, whose root CA must have the hash `pin`. A failure ends the program.

    `may_be_admitted` is true if the token was sent, and the hub has not refused it.
    """

    may_be_admitted = False

    def __init__(self, url: str, pin: str) -> None:
        try:
            parts = urlsplit(url)
            host, self._port = parts.hostname if parts.scheme == "https" else None, parts.port
        except ValueError:
            host = None
        if not host:
            raise typer.BadParameter(f"expected a URL such as https://HOST:8080, got {url!r:.80}", param_hint="URL")
        self._url, self._pin, self._host, self._path = url, pin, host, f"{parts.path.rstrip('/')}/join"

    def join(self, token: str, key: ec.EllipticCurvePublicKey, host: str, idempotency_key: str) -> Admitted:
        """Spend the token. Without a `host`, this machine's address on the connection counts."""
        with self._connected(self._fetch_root()) as connection:
            shown = identify(connection.sock.getpeercert(), "")
            if shown is None or not shown.is_node or shown.tier not in ("", "global"):
                fail(clean(f"{self._url}: expected a global hub, got {shown and shown.subject}; {_UNSENT}"))
            pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
            body = {"token": token, "public_key": pem, "host": host or connection.sock.getsockname()[0]}
            connection.sock.settimeout(TIMEOUT_S_MAX)
            self.may_be_admitted = True
            connection.request("POST", self._path, json.dumps(body), {"Idempotency-Key": idempotency_key})
            return msgspec.convert(self._read(connection), Admitted)

    def _fetch_root(self) -> x509.Certificate:
        with self._connected(None) as connection:
            connection.request("GET", self._path)
            root = x509.load_pem_x509_certificate(str(self._read(connection)["root"]).encode())
        if pin_of(root) != self._pin:
            fail(f"{self._url}: expected the root {self._pin}, got another; {_UNSENT}")
        return root

    def _read(self, connection: HTTPSConnection) -> Answer:
        response = connection.getresponse()
        answer = json.loads(response.read(EVENT_BYTES_MAX))
        if response.status != 200:
            self.may_be_admitted &= response.status >= 500
            fail(clean(error_text(answer["error"])))
        return answer

    @contextmanager
    def _connected(self, root: x509.Certificate | None) -> Iterator[HTTPSConnection]:
        context = context_of(ssl.PROTOCOL_TLS_CLIENT, "", "", None)
        if root is None:
            context.verify_mode = ssl.CERT_NONE
        else:
            context.load_verify_locations(cadata=root.public_bytes(Encoding.DER))
        try:
            with closing(HTTPSConnection(self._host, self._port, timeout=ANSWER_S, context=context)) as connection:
                connection.connect()
                yield connection
        except (OSError, HTTPException, ForbiddenError) as error:
            fail(clean(f"cannot reach {self._url}: {reason_of(error)}; {_remedy(error)}"), UNREACHABLE)
        except ValueError, LookupError, TypeError, AttributeError:
            fail(f"{self._url}: expected the response of an mpreg hub, got something else", UNREACHABLE)


def _remedy(error: Exception) -> str:
    if not isinstance(error, ssl.SSLError):
        return "open that port, or run `mpreg invite` at another global hub"
    if getattr(error, "verify_code", None) in (NOT_YET_VALID, EXPIRED):  # other remedies name what `join` does not read
        return remedy_of(error)
    return "check that the URL is the hub's own HTTPS API, and that its security.cert_file has the intermediate CAs"
