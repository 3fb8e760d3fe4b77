"""An OpenID Connect provider in the process of a test: it serves its discovery document and keys, and signs tokens."""

import json
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from joserfc import jwt
from joserfc.jwk import ECKey
from joserfc.jws import JWSRegistry


class Issuer:
    """`documents` maps a path to its JSON, or to a URL for a redirect. While `is_down`, each request gets 503."""

    def __init__(self, url):
        self.url, self.is_down, self.requests = url, False, []
        self.redirect_length = 0
        self.documents = {"/.well-known/openid-configuration": {"issuer": url, "jwks_uri": f"{url}/keys"}}
        self.rotate("first")

    def rotate(self, kid):
        """Replace the signing key."""
        self.key = ECKey.generate_key("P-256", {"kid": kid})
        self.documents["/keys"] = {"keys": [self.key.as_dict(private=False)]}

    def token(self, key=None, head=(), **claims):
        key = key or self.key
        head = {"alg": "ES256", "kid": key.kid, **dict(head)}
        claims = {"iss": self.url, "sub": "ann", "aud": "mpreg", "exp": int(time.time()) + 3600, **claims}
        return jwt.encode(head, claims, key, registry=JWSRegistry(algorithms=[head["alg"]], strict_check_header=False))


@contextmanager
def issuing():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            issuer.requests.append(self.path)
            document = issuer.documents.get(self.path)
            self.send_response(503 if issuer.is_down else {type(None): 404, str: 302}.get(type(document), 200))
            if isinstance(document, str):
                self.send_header("location", document)
                self.send_header("content-length", str(issuer.redirect_length))
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        def log_message(self, *args):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        issuer = Issuer(f"http://127.0.0.1:{server.server_port}")
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield issuer
        finally:
            server.shutdown()
