"""The entry point: declares the commands. `mpreg --help` imports this module, so it imports no command."""

from collections.abc import Sequence

from mpreg_core import CommandSpec, hookimpl

INSPECT, STATE, SERVE, OPERATE = "Inspect", "State and consensus", "Services and messages", "Operate"

COMMANDS = (
    CommandSpec("status", "Show a node, its pools and their strategies.", "mpreg_cli.status:command", INSPECT),
    CommandSpec("health", "Show a node's health checks.", "mpreg_cli.health:command", INSPECT),
    CommandSpec("top", "Show the whole federation on one live screen.", "mpreg_cli.top:command", INSPECT),
    CommandSpec("doctor", "Diagnose the whole federation, and suggest fixes.", "mpreg_cli.doctor:command", INSPECT),
    CommandSpec("members", "List the members of a node's pools.", "mpreg_cli.members:command", INSPECT),
    CommandSpec("topology", "Draw the tree of hubs, members and instances.", "mpreg_cli.topology:command", INSPECT),
    CommandSpec("routes", "Show the route of a request, and why it was chosen.", "mpreg_cli.routes:command", INSPECT),
    CommandSpec("events", "List or follow a node's events.", "mpreg_cli.events:command", INSPECT),
    CommandSpec("state", "Read, write, list and watch replicated keys.", "mpreg_cli.state:app", STATE),
    CommandSpec("propose", "Propose a value, and wait for the outcome.", "mpreg_cli.propose:command", STATE),
    CommandSpec("proposals", "List the latest proposals.", "mpreg_cli.proposals:command", STATE),
    CommandSpec("locks", "List locks and leader elections.", "mpreg_cli.locks:command", STATE),
    CommandSpec("queues", "List job queues; show, requeue and purge jobs.", "mpreg_cli.queues:command", STATE),
    CommandSpec("vote", "Vote on a proposal.", "mpreg_cli.vote:command", STATE),
    CommandSpec("instances", "Register, list and deregister instances.", "mpreg_cli.instances:app", SERVE),
    CommandSpec("clusters", "The earlier name of `mpreg instances`.", "mpreg_cli.clusters:app", SERVE),
    CommandSpec("services", "List services, their instances and their health.", "mpreg_cli.services:command", SERVE),
    CommandSpec("discover", "List the instances of a service, best first.", "mpreg_cli.discover:command", SERVE),
    CommandSpec("request", "Send a request to a service.", "mpreg_cli.request:command", SERVE),
    CommandSpec("trace", "Show a request's latency at each hop.", "mpreg_cli.trace:command", SERVE),
    CommandSpec("serve", "Serve a service with a command or an HTTP server.", "mpreg_cli.serve:command", SERVE),
    CommandSpec("publish", "Publish a message.", "mpreg_cli.publish:command", SERVE),
    CommandSpec(
        "subscribe", "Subscribe to a topic pattern, and print its messages.", "mpreg_cli.subscribe:command", SERVE
    ),
    CommandSpec("init", "Write the files of a new, secured federation.", "mpreg_cli.init.command:command", OPERATE),
    CommandSpec("invite", "Print the command with which a host joins.", "mpreg_cli.invite:command", OPERATE),
    CommandSpec("join", "Join a federation with a token.", "mpreg_cli.join.command:command", OPERATE),
    CommandSpec("drain", "Stop a node from taking new requests.", "mpreg_cli.drain:command", OPERATE),
    CommandSpec("resume", "Undo a drain.", "mpreg_cli.resume:command", OPERATE),
    CommandSpec("shutdown", "Drain a node, and stop it.", "mpreg_cli.shutdown:command", OPERATE),
    CommandSpec("force-leave", "Remove a dead node.", "mpreg_cli.force_leave:command", OPERATE),
    CommandSpec("rolling-update", "Update nodes one by one.", "mpreg_cli.rolling_update:command", OPERATE),
    CommandSpec("reload", "Reload a node's configuration.", "mpreg_cli.reload:command", OPERATE),
    CommandSpec("config", "Show a node's configuration, and its sources.", "mpreg_cli.config:command", OPERATE),
    CommandSpec("strategy", "Swap a pool's strategies without downtime.", "mpreg_cli.strategy:app", OPERATE),
    CommandSpec("backup", "Back up the state of a pool to a file.", "mpreg_cli.backup:command", OPERATE),
    CommandSpec("restore", "Restore a pool from a backup.", "mpreg_cli.restore:command", OPERATE),
    CommandSpec("recover", "Recover a pool that has lost its quorum.", "mpreg_cli.recover:command", OPERATE),
    CommandSpec("record", "Save a node's flight recording for replay.", "mpreg_cli.record:app", OPERATE),
    CommandSpec(
        "network-test", "Test TCP, UDP and TLS connectivity to a node.", "mpreg_cli.network_test:command", OPERATE
    ),
    CommandSpec("security", "Revoke, set roles and rotate secrets at all nodes.", "mpreg_cli.security:app", OPERATE),
    CommandSpec("token", "Issue bearer tokens.", "mpreg_cli.token:app", OPERATE),
    CommandSpec("auth", "Check what a role may do.", "mpreg_cli.auth:app", OPERATE),
    CommandSpec("keys", "Generate and rotate encryption keys.", "mpreg_cli.keys:app", OPERATE),
    CommandSpec("tls", "Create a CA, and certificates for nodes and clients.", "mpreg_cli.tls:app", OPERATE),
)


@hookimpl
def mpreg_commands() -> Sequence[CommandSpec]:
    """The commands that ask a running node, and those that make its certificates and tokens."""
    return COMMANDS
