"""`mpreg run`: a node until SIGTERM or SIGINT, which drains it, announces its departure and stops it.

SIGHUP has the node read its configuration again. But if its terminal was closed, the node stops.
"""

import gc
import logging
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.program.exits import DONE, NO, REFUSED, discard_stderr, say
from mpreg_cli.program.main import GARBAGE_MIN
from mpreg_cli.program.options import BackendOption, check_backend
from mpreg_cli.run.systemd import live, notify, reloading

if TYPE_CHECKING:
    from mpreg_node import NodeConfig
    from mpreg_node.plugins.registry import Plugins

LATE_S = 0.05
"""A signal that came just before an operator stopped the node is read within this time."""


class EarlyHangup:
    """Records a SIGHUP that would end the process before the node receives signals.

    An ignored one stays ignored. A signal mask is not used, because the processes that plugins start would inherit it.
    """

    def __init__(self) -> None:
        self.has_come, self.had_terminal = False, sys.stderr.isatty()
        if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
            with suppress(ValueError):  # only the main thread has signals
                signal.signal(signal.SIGHUP, self._record)

    def _record(self, *_: object) -> None:
        self.has_come = True

    def restore(self) -> None:
        """Remove the handler, unless another one has replaced it."""
        if signal.getsignal(signal.SIGHUP) == self._record:
            signal.signal(signal.SIGHUP, signal.SIG_DFL)


def command(
    config: Annotated[
        str | None, typer.Option(metavar="FILE", help="Configuration file. Default: MPREG_CONFIG_PATH.")
    ] = None,
    node_id: Annotated[str | None, typer.Option(metavar="ID", help="The node's id: node.id.")] = None,
    hub_tier: Annotated[
        str | None, typer.Option(metavar="TIER", help="global, regional, local or leaf: node.hub_tier.")
    ] = None,
    parent_hub: Annotated[str | None, typer.Option(metavar="ID", help="The parent hub: node.parent_hub.")] = None,
    plugins: Annotated[
        list[str] | None,
        typer.Option(metavar="SPEC", help="Strategies to run: [TIER:][FAMILY=]NAME, comma-separated or repeated."),
    ] = None,
    sets: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="SECTION.KEY=VALUE", help="Set a configuration key. This overrides the file."),
    ] = None,
    log_level: Annotated[
        str | None, typer.Option(metavar="LEVEL", help="DEBUG, INFO, WARNING, ERROR: logging.level.")
    ] = None,
    log_format: Annotated[str | None, typer.Option(metavar="FORMAT", help="json or console: logging.format.")] = None,
    metrics_enabled: Annotated[bool | None, typer.Option(help="Serve metrics: monitoring.metrics_enabled.")] = None,
    backend: BackendOption = "asyncio",
) -> None:
    """Run a node until SIGTERM or SIGINT. A second signal stops it immediately.

    Example: mpreg run --config hub.yaml --set network.listen_port=8180
    """
    overrides = {
        "node.id": node_id,
        "node.hub_tier": hub_tier,
        "node.parent_hub": parent_hub,
        "logging.level": log_level,
        "logging.format": log_format,
        "monitoring.metrics_enabled": metrics_enabled,
    }
    raise SystemExit(run(config, sets or (), overrides, tuple(plugins or ()), backend))


def run(
    file: str | None,
    sets: Sequence[str] = (),
    overrides: Mapping[str, object] | None = None,
    specs: tuple[str, ...] = (),
    backend: str = "asyncio",
) -> int:
    """Run a node; gives the exit code. `overrides` are flags that stand for keys: None if not given."""
    from mpreg_core import ConfigError, MpregError, PluginError, StorageError
    from mpreg_node import load_config
    from mpreg_node.plugins.discovery import load_plugins

    check_backend(backend)
    early = EarlyHangup()
    gc.disable()  # until the node is ready: imports create little garbage
    try:
        raise_file_limit()
        read = partial(load_config, file, sets=sets, overrides=overrides)
        config = read()
        write_log(config)
        plugins = load_plugins(block=config.plugins.block, require=config.plugins.require)
        import anyio

        loop = {"use_uvloop": True} if backend == "asyncio" and has_uvloop() else {}
        return anyio.run(_main, config, read, plugins, specs, early, backend=backend, backend_options=loop)
    except (ConfigError, PluginError, StorageError) as error:  # a restart alone does not help
        say(f"mpreg: {error}")
        return REFUSED
    except MpregError as error:
        say(f"mpreg: {error}")
        return NO
    finally:
        gc.enable()
        early.restore()


def write_log(config: NodeConfig) -> None:
    """Write the log of this process to stderr, as the configuration says."""
    from mpreg_cli.program.log import configure

    configure(config.logging.level, config.logging.format, sys.stderr, config.node.id)


def raise_file_limit() -> None:
    """Let the process open as many files as it may: a hub holds many connections, and the usual 1024 are soon gone."""
    try:
        import resource
    except ImportError:  # Windows has no such limit
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except OSError, ValueError:  # macOS claims no limit and takes none above the kernel's own
        logging.getLogger("mpreg.run").debug(
            "the limit of open files stays at %d", soft, extra={"event": "FilesLimited"}
        )


def has_uvloop() -> bool:
    """True where uvloop is installed."""
    from importlib.util import find_spec

    return find_spec("uvloop") is not None


async def _main(
    config: NodeConfig,
    read: Callable[[], NodeConfig],
    plugins: Plugins,
    specs: tuple[str, ...],
    early: EarlyHangup,
) -> int:
    import anyio

    from mpreg_core import MpregError
    from mpreg_node import Node

    log = logging.getLogger("mpreg.run")
    runner = Node(config, plugins=plugins, specs=specs, services=True, read=read, write_log=write_log)
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        has_terminal = early.had_terminal if early.has_come else sys.stderr.isatty()
        if early.has_come:
            signal.raise_signal(signal.SIGHUP)
        async with runner:
            gc.freeze()  # no later collection looks at these modules again, which would pause the node for 50 ms
            gc.set_threshold(GARBAGE_MIN)
            gc.enable()
            listening = ", ".join(f"{plane} {endpoint}" for plane, endpoint in sorted(runner.endpoints.items()))
            served = "".join(f", {name} {endpoint}" for name, endpoint in sorted(runner.served.items()))
            told = (config.node.id, config.node.hub_tier, listening, served)
            log.info("node %s (%s) listens: %s%s", *told, extra={"event": "Listening"})
            if config.node.data_dir is not None:
                folder = os.path.abspath(os.path.join(config.node.data_dir, config.node.id))
                log.info("its data is in %s", folder, extra={"event": "DataDirectory"})
            else:
                text = "it has no data directory, so a restart loses all that only this node has"
                log.info(text, extra={"event": "MemoryOnly"})
            notify("READY=1")
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(live)

                async def reload() -> None:
                    reloading()
                    try:
                        with suppress(MpregError):  # the node has logged it
                            await runner.reload()
                    except Exception:  # as after `mpreg reload`, the node goes on
                        log.exception("configuration reload failed", extra={"event": "ReloadRefused"})
                    await runner.wait_restarted()
                    notify("READY=1")

                async def until_signal() -> None:
                    async for number in signals:
                        if number == signal.SIGHUP:
                            if sys.stderr.isatty() or not has_terminal:
                                tasks.start_soon(reload)
                                continue
                            discard_stderr()
                        _on_signal(_at_once)
                        log.info("got %s: draining", signal.Signals(number).name, extra={"event": "Signalled"})
                        tasks.cancel_scope.cancel()

                tasks.start_soon(until_signal)
                await runner.wait_stopped()
                _on_signal(_first)
                await anyio.sleep(LATE_S)
                tasks.cancel_scope.cancel()
            notify("STOPPING=1")
    log.info("node %s stopped", config.node.id, extra={"event": "Stopped"})
    return DONE


def _on_signal(handler: Callable[[int, object], None]) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, handler)


def _first(number: int, frame: object) -> None:
    """The first signal changes nothing if an operator stopped the node before: `systemctl stop` may follow."""
    _on_signal(_at_once)


def _at_once(number: int, frame: object) -> None:
    """A second signal ends the process, whatever it is doing."""
    os._exit(NO)
