"""The options of `mpreg serve` and `mpreg instances register` that say how the gateway treats an instance."""

from typing import TYPE_CHECKING, Annotated

import typer

if TYPE_CHECKING:
    from mpreg_core import HealthCheck, ProxyOptions

GENERATION_S = 600.0
"""The timeout of OpenAI's SDKs."""

MODELS_CHECK, MODELS_INTERVAL_S = "models", 2.0


OpenAiOption = Annotated[
    bool,
    typer.Option(
        "--openai",
        help="It serves the models that its /v1/models lists. Implies --rewrite-host, and timeouts of 600 s.",
    ),
]
RewriteHostOption = Annotated[
    bool, typer.Option("--rewrite-host", help="The gateway sends the instance's own address as Host.")
]
ResponseTimeoutOption = Annotated[
    float | None,
    typer.Option(
        min=0.001,
        max=86_400,
        metavar="SECONDS",
        help="The time for a response to begin. Default: the gateway's timeout.",
        show_default=False,
    ),
]


def proxy_options(is_openai: bool, rewrite_host: bool, response_timeout: float | None) -> ProxyOptions | None:
    """Return what these options ask for. Ollama responds with a plain 503 if its queue is full."""
    from mpreg_core import ProxyOptions

    if is_openai:
        return ProxyOptions(rewrite_host=True, response_timeout=response_timeout or GENERATION_S, busy_on_503=True)
    if rewrite_host or response_timeout:
        return ProxyOptions(rewrite_host=rewrite_host, response_timeout=response_timeout)
    return None


def models_check(endpoint: str) -> HealthCheck:
    """Return the check by which a hub follows the models of the server at an endpoint."""
    from mpreg_core import HealthCheck

    address = f"mpreg-openai{endpoint.removeprefix('http').rstrip('/')}/v1"
    return HealthCheck(id=MODELS_CHECK, address=address, interval=MODELS_INTERVAL_S, failures_before_unhealthy=2)
