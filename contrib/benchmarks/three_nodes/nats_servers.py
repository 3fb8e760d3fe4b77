"""Servers of NATS. With TLS, clients, routes and gateways all show a certificate."""

import asyncio
import json
import logging
from collections.abc import Mapping
from typing import Any

from three_nodes.regions import LOOPBACK, Site
from three_nodes.trio import START_S, Servers, Unavailable, free_ports, program

# nats-py upgrades a stream to TLS in a way that makes the event loop warn when the connection ends.
logging.getLogger("asyncio").addFilter(lambda record: "eof_received()" not in record.getMessage())


class NatsServers(Servers):
    """Processes of nats-server. `urls` take clients."""

    name = "nats"

    def __init__(self, *, is_secure: bool) -> None:
        super().__init__(is_secure=is_secure)
        self.urls: list[str] = []

    async def serve(self, config: Mapping[str, object], site: Site = LOOPBACK) -> None:
        """Start one more server, with these further keys."""
        server = program("nats-server", "apt-get install nats-server")
        try:
            import nats  # noqa: F401 - the client
        except ImportError:
            raise Unavailable("nats-py is not installed: pip install nats-py") from None
        name, (port,) = f"n{len(self.urls)}", free_ports(1)
        file = self.folder / f"{name}.conf"
        file.write_text(json.dumps({"server_name": name, **self.listener(site.host, port), **config}, indent=1))
        await self.spawn(*site.prefix, server, "-c", str(file))
        self.urls.append(f"nats://{site.host}:{port}")

    def listener(self, host: str, port: int) -> dict[str, object]:
        """The keys of a listener for clients, routes or gateways."""
        keys: dict[str, object] = {"listen": f"{host}:{port}"}
        if self.is_secure:
            own = self.credentials
            keys["tls"] = {"cert_file": str(own.cert), "key_file": str(own.key), "ca_file": str(own.ca), "verify": True}
        return keys

    async def connect(self, url: str) -> Any:
        """A client, until the servers stop."""
        client = await connect(url, self.tls)
        self.stack.push_async_callback(client.close)
        return client


async def connect(url: str, tls: Any) -> Any:
    """Connect to a server that may still be starting."""
    import nats

    async def ignore(error: Exception) -> None:
        pass

    async with asyncio.timeout(START_S):
        return await nats.connect(url, tls=tls, error_cb=ignore, reconnect_time_wait=0.05, max_reconnect_attempts=-1)
