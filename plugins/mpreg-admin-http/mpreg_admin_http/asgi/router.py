"""Finds the route of a request: static paths by one lookup, the others by regular expressions."""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence

from mpreg_admin_http.asgi.errors import HttpError
from mpreg_admin_http.asgi.route import AnyRoute
from mpreg_core import did_you_mean

_PARAMETER = re.compile(r"{(\w+)(:path)?}")


class Router:
    """The routes by method and path. A parameter `{name}` matches any text without a slash.

    `{name:path}` matches any text. If several routes match, the first one is taken.
    """

    def __init__(self, routes: Sequence[AnyRoute]) -> None:
        self._static: dict[tuple[str, str], AnyRoute] = {}
        self._templates: dict[str, list[tuple[re.Pattern[str], AnyRoute]]] = defaultdict(list)
        self._paths = sorted({route.path for route in routes})
        seen = set()
        for route in routes:
            key = route.method, route.path
            assert key not in seen, f"{route.method} {route.path} is in the table twice"
            seen.add(key)
            for method in (route.method, "HEAD") if route.method == "GET" else (route.method,):
                if "{" in route.path:
                    self._templates[method].append((_pattern(route.path), route))
                else:
                    self._static[method, route.path] = route

    def find(self, method: str, path: str, raw_path: bytes = b"") -> tuple[AnyRoute, Mapping[str, str]]:
        """Return the route and the values of its path parameters. Raises `HttpError`.

        A last slash that `raw_path` has as `%2F` belongs to a parameter if it can: `a%2Fwatch` is a key.
        """
        static = self._static.get((method, path))
        if static is not None:
            return static, {}
        templates = self._templates.get(method, [])
        if b"%2f" in raw_path.rpartition(b"/")[2].lower():
            templates = sorted(templates, key=lambda each: not each[1].path.endswith("}"))
        for pattern, route in templates:
            if found := pattern.fullmatch(path):
                return route, found.groupdict()
        raise self._missing(method, path)

    def _missing(self, method: str, path: str) -> HttpError:
        methods = {each for each, static in self._static if static == path}
        for each, routes in self._templates.items():
            if any(pattern.fullmatch(path) for pattern, _ in routes):
                methods.add(each)
        if not methods:
            return HttpError("not_found", f"no such endpoint{did_you_mean(path[:200], self._paths)}", where=path[:200])
        allowed = ", ".join(sorted(methods))
        message = f"expected one of {allowed}, got {method[:20]}"
        return HttpError("method_not_allowed", message, where=path[:200], headers={"allow": allowed})


def _pattern(path: str) -> re.Pattern[str]:
    """`/a/{b}` -> `/a/(?P<b>[^/]+)`."""
    text, end = "", 0
    for parameter in _PARAMETER.finditer(path):
        text += re.escape(path[end : parameter.start()]) + f"(?P<{parameter[1]}>{'.*' if parameter[2] else '[^/]+'})"
        end = parameter.end()
    return re.compile(text + re.escape(path[end:]), re.DOTALL)
