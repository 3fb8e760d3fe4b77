"""Deprecated import paths of what the client library has now. `mpreg_core.deprecation` explains the table."""

ALIASES = {
    "mpreg_client.bodies.asking": "mpreg_client.bodies.caller",
    "mpreg_client.bodies.serving": "mpreg_client.bodies.server",
    "mpreg_client.keys:typed_entry": "mpreg_client.typed:typed_entry",
    "mpreg_client.stopping": "mpreg_client.signals",
    "mpreg_client.watching": "mpreg_client.watch",
    "mpreg_core.client": "mpreg_client",
    "mpreg_core.driving:Client": "mpreg_client.client:Client",
    "mpreg_core.inside:DROPPED": "mpreg_client.wire.services:DROPPED",
    "mpreg_core.inside:DroppedCall": "mpreg_client.wire.services:DroppedCall",
    "mpreg_core.inside:error_of": "mpreg_client.wire.outcomes:error_of",
    "mpreg_core.inside:new_trace": "mpreg_client.traces:new_trace",
    "mpreg_core.inside:trace_id_of": "mpreg_client.traces:trace_id_of",
    "mpreg_core:Federation": "mpreg_client:Federation",
}
