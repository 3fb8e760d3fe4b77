"""Requests of a proxy at a simulated node."""


def proxied(services, at, timeout_s=30, *, priority=0, idempotent=False, wait_for_ready=False):
    """Open a request for the service of a `Services`. Its `outcome` becomes a ticket or an error."""
    calls, ms = [], round(timeout_s * 1000)
    given = ("gateway", "pay", "caller", ms, ms, priority, b"", None, idempotent, wait_for_ready, False)
    services.world.command(at, lambda core: calls.append(core.proxies.open(*given)))
    return calls[0]


def end(services, call, result="ok"):
    """End a request, as its proxy does after the response."""
    services.world.command(call.request.path[0], lambda core: core.proxies.end(call.request.id, result, "", "", 0))
