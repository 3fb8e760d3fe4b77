"""The entry point: declares the commands. `mpreg --help` imports this module, so it imports no command."""

from collections.abc import Sequence

from mpreg_core import CommandSpec, hookimpl


def _section(title: str, folder: str, *rows: tuple[str, str, str]) -> Sequence[CommandSpec]:
    """The commands of one section of the help. A row has the name, the summary, and the function within `folder`."""
    return [CommandSpec(name, summary, f"mpreg_cli.{folder}.{target}", title) for name, summary, target in rows]


COMMANDS = (
    *_section(
        "Inspect",
        "inspect",
        ("status", "Show a node, its pools and their strategies.", "status:command"),
        ("health", "Show a node's health checks.", "health:command"),
        ("top", "Show the whole federation on one live screen.", "top:command"),
        ("doctor", "Diagnose the whole federation, and suggest fixes.", "doctor:command"),
        ("members", "List the members of a node's pools.", "members:command"),
        ("topology", "Draw the tree of hubs, members and instances.", "topology:command"),
        ("routes", "Show the route of a request, and why it was chosen.", "routes:command"),
        ("events", "List or follow a node's events.", "events:command"),
    ),
    *_section(
        "State and consensus",
        "state",
        ("state", "Read, write, list and watch replicated keys.", "state:app"),
        ("propose", "Propose a value, and wait for the outcome.", "propose:command"),
        ("proposals", "List the latest proposals.", "proposals:command"),
        ("locks", "List locks and leader elections.", "locks:command"),
        ("queues", "List job queues; show, requeue and purge jobs.", "queues:command"),
        ("vote", "Vote on a proposal.", "vote:command"),
    ),
    *_section(
        "Services and messages",
        "services",
        ("instances", "Register, list and deregister instances.", "instances:app"),
        ("clusters", "The earlier name of `mpreg instances`.", "clusters:app"),
        ("services", "List services, their instances and their health.", "services:command"),
        ("discover", "List the instances of a service, best first.", "discover:command"),
        ("request", "Send a request to a service.", "request:command"),
        ("trace", "Show a request's latency at each hop.", "trace:command"),
        ("serve", "Serve a service with a command or an HTTP server.", "serve.command:command"),
        ("publish", "Publish a message.", "publish:command"),
        ("subscribe", "Subscribe to a topic pattern, and print its messages.", "subscribe:command"),
    ),
    *_section(
        "Operate",
        "operate",
        ("init", "Write the files of a new, secured federation.", "init.command:command"),
        ("invite", "Print the command with which a host joins.", "invite:command"),
        ("join", "Join a federation with a token.", "join.command:command"),
        ("drain", "Stop a node from taking new requests.", "drain:command"),
        ("resume", "Undo a drain.", "resume:command"),
        ("shutdown", "Drain a node, and stop it.", "shutdown:command"),
        ("force-leave", "Remove a dead node.", "force_leave:command"),
        ("rolling-update", "Update nodes one by one.", "rolling_update:command"),
        ("reload", "Reload a node's configuration.", "reload:command"),
        ("config", "Show a node's configuration, and its sources.", "config:command"),
        ("strategy", "Swap a pool's strategies without downtime.", "strategy:app"),
        ("backup", "Back up the state of a pool to a file.", "backup:command"),
        ("restore", "Restore a pool from a backup.", "restore:command"),
        ("recover", "Recover a pool that has lost its quorum.", "recover:command"),
        ("record", "Save a node's flight recording for replay.", "record:app"),
        ("network-test", "Test TCP, UDP and TLS connectivity to a node.", "network_test:command"),
        ("security", "Revoke, set roles and rotate secrets at all nodes.", "security.command:app"),
        ("token", "Issue bearer tokens.", "security.token:app"),
        ("auth", "Check what a role may do.", "security.auth:app"),
        ("keys", "Generate and rotate encryption keys.", "security.keys:app"),
        ("tls", "Create a CA, and certificates for nodes and clients.", "security.tls:app"),
    ),
)


@hookimpl
def mpreg_commands() -> Sequence[CommandSpec]:
    """The commands that ask a running node, and those that make its certificates and tokens."""
    return COMMANDS
