"""The application that both sides check, over HTTP, HTTPS and TCP."""

import queue
import ssl
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from free_ports import free_ports

POLLED = {
    "ok": ("passing", {"HTTP": "{http}/status/200"}),
    "empty": ("passing", {"HTTP": "{http}/status/204"}),
    "busy": ("warning", {"HTTP": "{http}/status/429"}),
    "broken": ("critical", {"HTTP": "{http}/status/500"}),
    "moved": ("passing", {"HTTP": "{http}/redirect/status/200"}),
    "moved-to-broken": ("critical", {"HTTP": "{http}/redirect/status/503"}),
    "loop": ("critical", {"HTTP": "{http}/loop"}),
    "too-slow": ("critical", {"HTTP": "{http}/sleep/0.8", "Timeout": "50ms"}),
    "slow": ("passing", {"HTTP": "{http}/sleep/1.2", "Timeout": "20s"}),
    "post": ("passing", {"HTTP": "{http}/method/POST", "Method": "POST"}),
    "head": ("passing", {"HTTP": "{http}/method/HEAD", "Method": "HEAD"}),
    "header": ("passing", {"HTTP": "{http}/header/X-Key/a,b", "Header": {"X-Key": ["a", "b"]}}),
    "host": ("passing", {"HTTP": "{http}/header/Host/web.test", "Header": {"Host": ["web.test"]}}),
    "untrusted": ("critical", {"HTTP": "{https}/status/200"}),
    "unverified": ("passing", {"HTTP": "{https}/status/200", "TLSSkipVerify": True}),
    "open": ("passing", {"TCP": "127.0.0.1:{port}"}),
    "closed": ("critical", {"TCP": "127.0.0.1:{closed}"}),
    "port-only": ("passing", {"TCP": ":{port}"}),
}
"""Checks by name. The status only tells the test when Consul has run the check."""


class Checked(ExitStack):
    """A request for `/held/KEY` puts a queue into `held[KEY]`, and waits there for its status."""

    def __init__(self, certificate, key):
        super().__init__()
        port, secure, closed = free_ports(3)
        self.url, self.held = f"http://127.0.0.1:{port}", defaultdict(queue.SimpleQueue)
        self._places = {"http": self.url, "https": f"https://127.0.0.1:{secure}", "port": port, "closed": closed}
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
        for each in (port, secure):
            server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", each), _Handler))
            server.held = self.held
            server.socket.listen(128)
            if each == secure:
                server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
            threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
            self.callback(server.shutdown)

    def definition(self, name):
        """Return one of `POLLED`, with its name in `Notes`."""
        fields = {key: it.format(**self._places) if isinstance(it, str) else it for key, it in POLLED[name][1].items()}
        return {"Interval": "1s", "Timeout": "10s", "Notes": name, **fields}


class _Handler(BaseHTTPRequestHandler):
    def handle(self):
        with suppress(OSError, queue.Empty):
            super().handle()

    def do_GET(self):
        status, location = 200, self.path
        match self.path.split("/")[1:]:
            case ["status", code]:
                status = int(code)
            case ["redirect" | "loop", *_]:
                status, location = 302, self.path.removeprefix("/redirect")
            case ["sleep", seconds]:
                time.sleep(float(seconds))
            case ["method", method]:
                status = 200 if self.command == method else 405
            case ["header", name, values]:
                status = 200 if ",".join(self.headers.get_all(name, ())).replace(" ", "") == values else 403
            case ["held", key]:
                self.server.held[key].put(verdict := queue.SimpleQueue())
                status = verdict.get(timeout=60)
        self.send_response(status)
        self.send_header("Location", location)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_HEAD = do_POST = do_GET

    def log_message(self, *_):
        pass
