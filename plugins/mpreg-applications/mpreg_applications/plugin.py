"""Plugin that registers a caller that speaks to applications over HTTP, gRPC and TCP."""

from collections.abc import Sequence

from mpreg_core import Caller, CallerSpec, hookimpl


def create(networks: Sequence[str]) -> Caller:
    """Build the caller of one hub."""
    from mpreg_applications.lazy import LazyCaller  # imported by the hubs that use it

    return LazyCaller(networks)


@hookimpl
def mpreg_callers() -> Sequence[CallerSpec]:
    """The caller `applications`."""
    return (
        CallerSpec(
            name="applications",
            summary="Forwards requests to applications over HTTP, and runs their health checks.",
            schemes=("http", "https", "tcp", "grpc", "grpcs", "command", "mpreg-openai", "mpreg-openais"),
            create=create,
            has_headers=True,
        ),
    )
