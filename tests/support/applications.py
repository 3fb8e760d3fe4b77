"""HTTP applications on loopback, as programs without mpreg run them."""

import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Application:
    """Answers each POST with its name after `delay_s`, and each GET at once; both with `status`.

    `calls` has the time of each POST, `headers` those of the last one, and `checks` counts the GETs.
    """

    def __init__(self, name, host="127.0.0.1", port=0):
        self.name, self.status, self.delay_s, self.calls, self.checks = name, 200, 0.0, [], 0
        self.headers = None
        self._closing = threading.Event()
        application = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            wbufsize = -1  # one packet for each answer

            def do_GET(self):
                application.checks += 1
                self.answer()

            def do_POST(self):
                application.calls.append(time.monotonic())
                application.headers = self.headers
                self.rfile.read(int(self.headers["content-length"]))
                application._closing.wait(application.delay_s)
                self.answer()

            def answer(self):
                body = f'"{name}"'.encode()
                self.send_response(application.status)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format, *args):
                """Quietly."""

        class Server(ThreadingHTTPServer):
            request_queue_size = 128

            def handle_error(self, request, client_address):
                """A hub hangs up when a request's time is over."""

        self._server = Server((host, port), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,))
        self.url = f"http://{host}:{self._server.server_port}/"

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *error):
        self._closing.set()
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()
