"""Writes the reference pages of what a running node shows: `python contrib/tools/surface_reference.py`.

The pages are the endpoints of the HTTP API, the metrics, the errors and the environment variables. A test fails if a
page is not what the code says, or if something has no explanation.
"""

import re
from pathlib import Path
from typing import Any

from msgspec import NODEFAULT, Struct, json, structs

import mpreg_client
import mpreg_core
from mpreg_admin_http.asgi.errors import STATUS_OF
from mpreg_admin_http.asgi.route import AnyRoute
from mpreg_admin_http.metrics import metrics as observed
from mpreg_admin_http.metrics import service_metrics
from mpreg_admin_http.routes.table import ROUTES
from mpreg_cli.run.option_docs import kind
from mpreg_core import DEFAULT_SCOPE
from mpreg_node.config.environment import OTHER_VARIABLES, VARIABLES

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "docs" / "reference"
COUNTING = ("plugins/mpreg-node", "plugins/mpreg-queues")
NOTE = "<!-- Written by `python contrib/tools/surface_reference.py`; do not edit. -->\n"

GROUPS = {
    "health": "Health",
    "status": "The node and the tree",
    "gossip": "Gossip",
    "consensus": "Consensus",
    "state": "Keys",
    "registry": "Instances and services",
    "requests": "Requests and messages",
    "locks": "Locks and leaders",
    "queues": "Queues",
    "admin": "Operations",
}
"""The first word of a path after `/api` -> the heading under which it stands. Other words belong to `status`."""

SAME_GROUP = {
    "livez": "health",
    "readyz": "health",
    "messages": "requests",
    "traffic": "requests",
    "services": "registry",
    "prometheus": "registry",
    "counters": "state",
    "leaders": "locks",
}

VARIABLES_IN_WORDS = {
    "MPREG_CONFIG_PATH": "the configuration file, if `--config` is not given",
    "MPREG_API": "the node that commands connect to, as `http://host:8080`, if `--api` is not given",
    "MPREG_TOKEN": "the token that commands send, if `--token` is not given, and that of `Client()`",
    "MPREG_HUBS": "the hubs of `Client()` and `mpreg serve`, separated by commas",
    "MPREG_TOKEN_FILE": "a file with the token of commands and `Client()`, which reread it, as they do the TLS files",
    "MPREG_CA_FILE": "the federation's CA, for commands and `Client()`",
    "MPREG_CERT_FILE": "the certificate of commands and `Client()`",
    "MPREG_KEY_FILE": "the private key of that certificate",
    "MPREG_CRL_FILE": "the CA's revocation list, for commands and `Client()`",
    "MPREG_PLUGINS": "`none` loads no plugin at all: for finding out whether a plugin is at fault",
    "MPREG_PLUGINS_BLOCK": "plugins or distributions that are not loaded, separated by commas",
}

ADVICE = {
    "internal": "mpreg has a bug. The log has the details. Please report it.",
    "invalid_configuration": "Correct the file at the place that the message names. `mpreg validate FILE` checks it.",
    "plugin": "The message names the plugin. Update it, or block it with `plugins.block`.",
    "plugin_load": "The plugin raised an exception when it was imported. `mpreg plugins list` shows it.",
    "plugin_api": "Install a version of the plugin that is compatible with this mpreg.",
    "plugin_duplicate": "Two plugins bring the same strategy. Uninstall one, or block it with `plugins.block`.",
    "unknown_strategy": "Correct the name, or install the plugin. `mpreg plugins list` shows what there is.",
    "contract_violation": "The plugin has a bug. Run `mpreg plugins check NAME`, and report it to the author.",
    "protocol": "The sender is no mpreg node of a compatible version. Compare the versions.",
    "reply_type": "The service returns another type than `reply`. Compare the versions of both programs.",
    "request_failed": "Retry if the request is idempotent.",
    "no_route": "Check for a healthy instance: `mpreg discover SERVICE`. Retry after a moment.",
    "budget_spent": "The request exceeded the hop limit. Compare `routing` in the configurations of the pool.",
    "timeout": "The handler may have run. Retry if the request is idempotent, or raise the timeout.",
    "overloaded": "Wait for `retry_after_s`, then retry. If it happens often, add nodes or instances.",
    "handler_failed": "The service raised an exception. The message has its text; the service's own log has more.",
    "no_receivers": "The topic has no subscriber. Start one, or pass `allow_no_receivers`.",
    "payload_too_large": "Send a larger body in parts, or send a link to it.",
    "proposal_failed": "Read the key, then propose again if it has not changed.",
    "no_quorum": "No quorum responded. `mpreg health` lists the missing voters. The write may still commit.",
    "conflict": "Another client wrote the key. Read it, then retry with the new version.",
    "lease_lost": "The lease of a held lock expired. Acquire the lock again, and check for unfinished work.",
    "exists": "The key exists. If it is a lock, another client holds it: retry later.",
    "not_found": "Check the name and the scope.",
    "compacted": "The changes are too old. Read the keys, then watch from the revision of that response.",
    "unauthenticated": "Send a valid token: `mpreg token issue` makes one. Check the clocks if the token is new.",
    "federation": "The hub belongs to another federation. Correct the hub's address, or the argument `federation`.",
    "wire": "The client, the hub or a plugin is too old. [Upgrade](../upgrade.md) it.",
    "forbidden": "Use a token with a stronger role.",
    "invalid": "Correct the argument that the message names.",
    "unavailable": "Retry at another node, or later.",
    "storage": "Check the disk of `node.data_dir`: free space, permissions and health.",
    "forbidden_origin": "A page of another site may not call. List it in `plugins.options.admin-http.allowed_origins`.",
    "method_not_allowed": "Use a method that the header `allow` names.",
    "body_timeout": "Send the whole body without pauses.",
    "wrong_host": "Call the node by `localhost`, by its id or by its address. Add the name of a reverse proxy to "
    "`plugins.options.admin-http.allowed_hosts`.",
    "transport": "Check that the node runs, and that its ports are open.",
}
"""An error's code -> what to do. An error without advice is a `KeyError` here."""


def pages() -> dict[str, str]:
    """Every generated page, by its file name."""
    return {
        "environment.md": environment(),
        "errors.md": errors(),
        "http.md": http(),
        "metrics.md": metrics(),
    }


def environment() -> str:
    """Every variable that a node or a command reads."""
    text = f"# Environment variables\n\n{NOTE}\n"
    text += (
        "Every key of the [configuration](configuration.md) has a variable: `MPREG_`, the section, two underscores, "
        "the key. So `MPREG_NETWORK__LISTEN_PORT=8180` sets `network.listen_port`. A variable overrides the "
        "file, and `--set` overrides both. An unknown variable that begins with `MPREG_` is ignored with a warning.\n\n"
        "A value loses the carriage return of an environment file with Windows line ends. It also loses the quotes "
        "that `docker run --env-file` passes on, except in `secret_key`, `issuer`, `audience`, tags and the text "
        "options of plugins. "
        "Tracing follows [the `OTEL_*` variables](../MONITORING.md#tracing).\n\n"
        "Some keys also have a short name:\n\n| variable | key |\n|---|---|\n"
    )
    text += "".join(f"| `{name}` | `{'.'.join(path)}` |\n" for name, path in VARIABLES.items())
    text += "\nThese variables are not configuration keys:\n\n| variable | is |\n|---|---|\n"
    text += "".join(f"| `{name}` | {VARIABLES_IN_WORDS[name]} |\n" for name in OTHER_VARIABLES)
    return text + (
        "\nA command goes on without a token file or client certificate that it cannot use, and names the file if it "
        "then fails. It always warns of the certificate. An unusable CA or revocation list is an error, unless the "
        "command connects only to an `http://` address.\n"
    )


def errors() -> str:
    """Every error, by its code."""
    text = f"# Errors\n\n{NOTE}\n"
    text += (
        "Each error has a code, which never changes. The HTTP API sends it as `error.code`, commands print it, and a "
        "Python program gets the exception. Two more fields help a program to decide:\n\n"
        "- `retryable`: the same call may succeed later.\n"
        "- `definite`: it is certain that nothing happened. If it is false, the call may have taken effect. An error "
        "of one call can differ from the table, for instance if the connection broke after it was sent.\n\n"
        "| code | HTTP | retryable | definite | exception | what to do |\n|---|---|---|---|---|---|\n"
    )
    places = {name: place for place in (mpreg_core, mpreg_client) for name in place._HOME if name.endswith("Error")}
    public = [getattr(place, name) for name, place in places.items()]
    for error in sorted(public, key=lambda each: each.code):
        is_so = ["yes" if each else "no" for each in (error.retryable, error.definite)]
        cells = [str(STATUS_OF.get(error.code, 500)), *is_so, f"`{error.__name__}`", ADVICE[error.code]]
        if error is mpreg_client.ServiceError:
            cells[0], cells[-1] = str(error.status), "This is the service's answer. Read its `name` and `fields`."
        text += f"| `{error.code}` | {' | '.join(cells)} |\n"
    text += "\nOnly the HTTP API has these:\n\n| code | HTTP | what to do |\n|---|---|---|\n"
    for code in sorted(STATUS_OF.keys() - {error.code for error in public}):
        text += f"| `{code}` | {STATUS_OF[code]} | {ADVICE[code]} |\n"
    return text


def http() -> str:
    """Every endpoint, with what goes in and what comes out."""
    text = f"# HTTP endpoints\n\n{NOTE}\n"
    text += (
        "[The HTTP API](../API.md) explains how to call these endpoints. The role is the minimum that a caller needs. "
        "`none` needs no token. A caller without that role needs the [grants](../API.md#roles-with-grants). "
        "`/openapi.json` at a node describes the same for programs.\n\n"
    )
    groups: dict[str, list[AnyRoute]] = {group: [] for group in GROUPS}
    for route in ROUTES:
        word = route.path.removeprefix("/api").split("/")[1]
        group = SAME_GROUP.get(word, word)
        groups[group if group in GROUPS else "status"].append(route)
    for group, routes in groups.items():
        text += f"## {GROUPS[group]}\n\n" + "".join(map(_endpoint, routes))
    return text.rstrip() + "\n"


def _endpoint(route: AnyRoute) -> str:
    path = route.path.replace(":path}", "}")
    grants = f" Grants: {route.rule.text}." if route.rule and route.role != "none" else ""
    text = f"### `{route.method} {path}`\n\n{route.summary} Role: `{route.role}`.{grants}\n\n"
    for heading, struct in (("In the URL", route.query), ("In the body", route.body)):
        fields = [f"- `{field.encode_name}`: {_type(struct, field)}\n" for field in structs.fields(struct)]
        text += f"{heading}:\n\n{''.join(fields)}\n" if fields else ""
    if isinstance(route.response, type) and issubclass(route.response, Struct):
        names = ", ".join(f"`{field.encode_name}`" for field in structs.fields(route.response))
        text += f"The response has {names or 'no fields'}.\n\n"
    elif route.stream:
        text += "The response is a stream of server-sent events.\n\n"
    return text


def _type(struct: type[Struct], field: structs.FieldInfo) -> str:
    (schema,), defs = json.schema_components([struct], ref_template="#/$defs/{name}")
    whole: dict[str, Any] = defs[struct.__name__] if "$ref" in schema else schema
    words = kind(whole["properties"][field.encode_name], defs)
    if field.required:
        return f"{words}; required"
    if field.default is DEFAULT_SCOPE:
        return f"{words}; by default the node's `federation.default_scope`"
    if field.default is NODEFAULT or field.default in (None, "") or not isinstance(field.default, str | int | float):
        return words
    return f"{words}; by default `{json.encode(field.default).decode()}`"


def metrics() -> str:
    """Every metric of mpreg, with its labels."""
    text = f"# Metrics\n\n{NOTE}\n"
    text += (
        "`http://NODE:9090/metrics` has these metrics in Prometheus format. [Monitoring](../MONITORING.md) says which "
        "ones to watch. Counters begin with 0. Only `mpreg_frames_dropped_total` appears later, when a frame was "
        "dropped for a new reason. The page also has Python's own metrics of the process, such as "
        "`process_resident_memory_bytes`. The transport counts for itself: `mpreg_transport_bytes_in_total` and "
        "others, with `dropped` and the reason in the name of what it dropped.\n\n"
        "| metric | type | labels | description |\n|---|---|---|---|\n"
    )
    labels = _labels()
    for name, (type_, help_text) in sorted({**_histograms(), **_numbers(), **_by_service()}.items()):
        text += f"| `{name}` | {type_} | {', '.join(sorted(labels.get(name, ())))} | {help_text} |\n"
    return text


def _numbers() -> dict[str, tuple[str, str]]:
    gauges = observed._GAUGES_CALLED_TOTAL
    return {
        name: ("counter" if name.endswith("_total") and name not in gauges else "gauge", text)
        for name, text in observed._HELP.items()
    }


def _by_service() -> dict[str, tuple[str, str]]:
    helps = service_metrics.HELP.items()
    return {name: ("counter" if name.endswith("_total") else "histogram", text) for name, text in helps}


def _histograms() -> dict[str, tuple[str, str]]:
    """Those that the module of metrics makes itself."""
    made = re.findall(r'Histogram\(\s*"(\w+)", "([^"]+)"', Path(observed.__file__).read_text(encoding="utf-8"))
    return {name: ("histogram", text) for name, text in made}


def counted() -> dict[str, set[str]]:
    """What the nodes count, with the labels, as the calls in their source say."""
    found: dict[str, set[str]] = {}
    for path in (path for folder in COUNTING for path in (ROOT / folder).rglob("*.py")):
        for name, rest in re.findall(r'\.count\(\s*"(\w+)"((?:[^()]|\([^()]*\))*)\)', path.read_text(encoding="utf-8")):
            found.setdefault(name, set()).update(re.findall(r"(\w+)=", rest))
    return found


def _labels() -> dict[str, set[str]]:
    labels = counted() | {
        f"mpreg_{what}_{way}_total": {"plane"} for what in ("frames", "bytes") for way in ("in", "out")
    }
    labels["mpreg_plugin_info"] = {"name", "distribution", "version"}
    labels["mpreg_hub_missing"] = {"hub", "pool"}
    labels |= {name: {"service"} for name in service_metrics.HELP}
    of_instances = ("declines_per_second", "queue_seconds", "requests_in_flight", "requests_waiting")
    labels |= {f"mpreg_service_{name}": {"service"} for name in of_instances}
    labels["mpreg_service_concurrency_limit"] = {"service", "kind"}
    labels["mpreg_service_shed_total"] = {"service", "outcome"}
    sources = (ROOT / "plugins/mpreg-node").rglob("*.py")
    for path in (*sorted(sources), Path(observed.__file__)):
        source = path.read_text(encoding="utf-8")
        for name, pairs in re.findall(r'"(\w+)", ?\(((?:\("\w+", [^()]+\),? ?)+)\)', source):
            labels.setdefault(name, set()).update(re.findall(r'\("(\w+)"', pairs))
        for name, label in re.findall(r'Histogram\(\s*"(\w+)", "[^"]+", \w+, "(\w+)"\s*\)', source):
            labels.setdefault(name, set()).add(label)
    return labels


if __name__ == "__main__":
    for name, page in pages().items():
        (FOLDER / name).write_text(page, encoding="utf-8")
