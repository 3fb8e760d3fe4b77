"""A reverse proxy in front of the API: its public names, and the path below which it serves the API."""

from collections.abc import Iterable

from starlette.responses import RedirectResponse
from starlette.types import Scope

from mpreg_admin_http.options import AdminHttpOptions
from mpreg_core import ConfigError


class ReverseProxy:
    """The options `allowed_hosts` and `path_prefix`, normalized."""

    def __init__(self, options: AdminHttpOptions) -> None:
        self.hosts = frozenset(map(str.lower, options.allowed_hosts))
        self.prefix = options.path_prefix.rstrip("/")

    def check(self, paths: Iterable[str]) -> None:
        """Raise `ConfigError` if a request could mean two routes: one with the prefix, and one without."""
        if self.prefix and any(path.split("/")[1] == self.prefix.split("/")[1] for path in paths):
            why = f"expected a path that the API does not use itself, got {self.prefix}: choose another, such as /mpreg"
            raise ConfigError(why, where="plugins.options.admin-http.path_prefix")

    def strip_prefix(self, scope: Scope) -> RedirectResponse | None:
        """Remove the prefix from a request's path, if it is there.

        Return a redirect for the prefix without a slash, because the dashboard's URLs are relative.
        """
        if scope["path"] == self.prefix:
            return RedirectResponse(f"{self.prefix}/", 308)
        if scope["path"].startswith(f"{self.prefix}/"):
            scope["path"] = scope["path"].removeprefix(self.prefix)
            if scope.get("raw_path"):
                scope["raw_path"] = scope["raw_path"].removeprefix(self.prefix.encode())
        return None


NO_PROXY = ReverseProxy(AdminHttpOptions())
