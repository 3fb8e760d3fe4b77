"""A headless Chromium, driven by its own driver over plain HTTP: https://www.w3.org/TR/webdriver2/."""

import json
import re
import shutil
import subprocess
import time
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

OPTIONS = (
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--no-sandbox", "--disable-dev-shm-usage", "--no-proxy-server",
)  # fmt: skip
WAIT_S = 30.0


def is_installed() -> bool:
    """True if there are a Chromium and its driver."""
    return all(map(shutil.which, ("chromium", "chromedriver")))


class Browser:
    """One window. `run` is a piece of JavaScript, whose value it gives."""

    def __init__(self, session: str) -> None:
        self._session = session

    def open(self, url: str) -> None:
        self._call("url", url=url)

    def run(self, script: str, *args: object) -> Any:
        return self._call("execute/sync", script=script, args=args)

    def text(self, selector: str) -> str:
        """What a person reads there; empty if there is no such element, or it is hidden."""
        script = "const it = document.querySelector(arguments[0]); return it?.checkVisibility() ? it.innerText : ''"
        return str(self.run(script, selector))

    def wait(self, script: str) -> Any:
        """Wait until an expression is true, and give its value."""
        until = time.monotonic() + WAIT_S
        while time.monotonic() < until:
            if found := self.run(f"return {script}"):
                return found
            time.sleep(0.05)
        raise AssertionError(f"not true after {WAIT_S} s: {script}; the page says: {self.text('body')}")

    def keys(self, text: str) -> None:
        """Type into what has the focus."""
        presses = [{"type": kind, "value": each} for each in text for kind in ("keyDown", "keyUp")]
        self._call("actions", actions=[{"type": "key", "id": "keyboard", "actions": presses}])

    def emulate(self, command: str, **params: object) -> None:
        """A command of the DevTools protocol, such as `Emulation.setEmulatedMedia`."""
        self._call("goog/cdp/execute", cmd=command, params=params)

    def picture(self, file: Path) -> None:
        file.write_bytes(b64decode(_call(f"{self._session}/screenshot")))

    def complaints(self) -> list[str]:
        """Errors on the console since the last call: of scripts, of the network, and of the policy."""
        return [entry["message"] for entry in self._call("se/log", type="browser") if entry["level"] == "SEVERE"]

    def _call(self, path: str, **body: object) -> Any:
        return _call(f"{self._session}/{path}", body)


@contextmanager
def browser() -> Iterator[Browser]:
    """A browser with a profile of its own."""
    with TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        command = ["chromedriver", "--port=0"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as driver:
            try:
                port = next(found[1] for line in driver.stdout or () if (found := re.search(r"on port (\d+)\.", line)))
                root = f"http://127.0.0.1:{port}/session"
                options = {"args": [*OPTIONS, f"--user-data-dir={profile}"]}
                wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
                session = f"{root}/{_call(root, {'capabilities': {'alwaysMatch': wanted}})['sessionId']}"
                try:
                    yield Browser(session)
                finally:
                    _call(session, method="DELETE")
            finally:
                driver.terminate()


def _call(url: str, body: object = None, method: str | None = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    try:
        with urlopen(Request(url, data, {"content-type": "application/json"}, method=method), timeout=60) as answer:
            return json.load(answer)["value"]
    except HTTPError as error:
        with error:
            raise AssertionError(json.load(error)["value"]["message"]) from None
