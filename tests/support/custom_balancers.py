"""A simulated federation whose service `pay` has a balancer of a plugin."""

from functools import cache

import trial_balancers
from proxied import FarModels

from mpreg_core import ns
from mpreg_core.api.headers import encode_headers
from mpreg_node.plugins.discovery import load_plugins


@cache
def _plugins():
    return load_plugins(extra=[("trial", trial_balancers)])


class Balanced(FarModels):
    """The nodes in `lacking` have only the default balancer."""

    def __init__(self, federation, balancer, lacking=(), **policy):
        super().__init__(federation)
        for name in self.world.nodes:
            self.core(name).balancers.find = None if name in lacking else _plugins().find
        self.put("mpreg.policy/pay", {"balancer": balancer, **policy})

    def _handle(self, invoke):
        return self.codes.get(invoke.endpoint.removeprefix("http://") or invoke.path[-1], ""), b"1"

    def request(self, at, headers=None, timeout_s=5, **how):
        """Send a request with these headers, and return its reply."""
        replies, block = [], encode_headers(headers)
        self.world.command(
            at, lambda core: core.requests.ask(replies.append, "pay", b"123", ns(timeout_s), headers=block, **how)
        )
        self.world.run_until(lambda: replies, timeout_s + 1)
        return replies[0].reply

    def machine(self, at):
        return self.core(at).balancers.of("pay")._machine
