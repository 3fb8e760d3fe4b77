"""Three nodes of RabbitMQ on loopback. With TLS, clients and the links between the nodes all show a certificate."""

import asyncio
import logging
from contextlib import suppress
from secrets import token_hex
from typing import Any

from three_nodes.trio import START_S, Servers, Unavailable, free_ports, program

REMEDY = "install rabbitmq-server from conda-forge, and add its `bin` to PATH"
NODES = ("n0@localhost", "n1@localhost", "n2@localhost")

ON_LOOPBACK = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} -syslog protocol {rfc3164,standard_error}"
"""Flags of Erlang, also for the helper nodes of peer discovery. Syslog would open a UDP socket on all addresses."""

logging.getLogger("aiormq").setLevel(logging.CRITICAL)  # it logs each attempt to connect to a node that is starting


class RabbitNodes(Servers):
    """One cluster with its own port mapper, epmd. `ports` take clients."""

    name = "rabbitmq"
    hosts = ("127.0.0.1", "localhost")

    async def start(self) -> None:
        """Start the nodes, and wait until each takes clients. By then it has joined the others."""
        server, epmd = program("rabbitmq-server", REMEDY), program("epmd", REMEDY)
        try:
            import aio_pika  # noqa: F401 - the client
        except ImportError:
            raise Unavailable("aio-pika is not installed: pip install aio-pika") from None
        mapper, *self.ports = free_ports(1 + len(NODES))
        await self.spawn(epmd, "-address", "127.0.0.1", "-port", str(mapper))
        cookie = self.folder / ".erlang.cookie"
        cookie.touch(0o600)
        cookie.write_text(token_hex())
        for node, port in zip(NODES, self.ports, strict=True):
            config = self.folder / f"{node}.conf"
            config.write_text("".join(f"{key} = {value}\n" for key, value in self._config(port).items()))
            environment = {
                "HOME": self.folder,
                "ERL_EPMD_PORT": mapper,
                "ERL_EPMD_ADDRESS": "127.0.0.1",
                "ERL_FLAGS": ON_LOOPBACK,
                "ERL_CRASH_DUMP_SECONDS": 0,
                "RUNNING_UNDER_SYSTEMD": "true",  # the script then becomes the server, so `stop` ends that
                "RABBITMQ_NODENAME": node,
                "RABBITMQ_DIST_PORT": free_ports(1)[0],
                "RABBITMQ_CONFIG_FILE": config,
                "RABBITMQ_MNESIA_BASE": self.folder,
                "RABBITMQ_LOG_BASE": self.folder,
                "RABBITMQ_ENABLED_PLUGINS_FILE": self.folder / "plugins",
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": self._link_arguments(),
            }
            await self.spawn("env", *(f"{name}={value}" for name, value in environment.items()), server)
        for port in self.ports:
            await (await self.connect(port)).close()

    def _config(self, port: int) -> dict[str, object]:
        """The keys of `rabbitmq.conf`."""
        keys: dict[str, object] = {
            "distribution.listener.interface": "127.0.0.1",
            "cluster_formation.peer_discovery_backend": "classic_config",
            **{f"cluster_formation.classic_config.nodes.{number}": node for number, node in enumerate(NODES, 1)},
        }
        if not self.is_secure:
            return keys | {"listeners.tcp.1": f"127.0.0.1:{port}"}
        return keys | {
            "listeners.tcp": "none",
            "listeners.ssl.1": f"127.0.0.1:{port}",
            "ssl_options.cacertfile": self.credentials.ca,
            "ssl_options.certfile": self.credentials.cert,
            "ssl_options.keyfile": self.credentials.key,
            "ssl_options.verify": "verify_peer",
            "ssl_options.fail_if_no_peer_cert": "true",
        }

    def _link_arguments(self) -> str:
        """The arguments of Erlang that secure the links between the nodes."""
        if not self.is_secure:
            return ""
        own, file = self.credentials, self.folder / "links.config"
        both = f'{{cacertfile, "{own.ca}"}}, {{certfile, "{own.cert}"}}, {{keyfile, "{own.key}"}}'
        both += ", {verify, verify_peer}"
        file.write_text(f"[{{server, [{both}, {{fail_if_no_peer_cert, true}}]}}, {{client, [{both}]}}].\n")
        return f"-proto_dist inet_tls -ssl_dist_optfile {file}"

    async def connect(self, port: int) -> Any:
        """Connect to a node that may still be starting."""
        import aio_pika

        async with asyncio.timeout(2 * START_S):
            while all(process.returncode is None for process in self.processes):
                with suppress(OSError):
                    return await aio_pika.connect(host="127.0.0.1", port=port, ssl=self.is_secure, ssl_context=self.tls)
                await asyncio.sleep(0.2)
        raise Unavailable("one of its processes has ended")
