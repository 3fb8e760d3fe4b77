"""The directory `operator/` of `mpreg init`: what commands, clients and Prometheus need to connect.

Its credentials are client certificates that last as long as the CA, so a new token secret does not affect them. Only
missing files are written: to get a current one, delete it and run `mpreg init` again.
"""

from collections.abc import Sequence
from importlib.resources import files
from pathlib import Path
from shlex import quote

from mpreg_cli.operate.security.ca_defaults import CA_CERT, CA_DAYS
from mpreg_cli.operate.security.issuance import issue_files
from mpreg_cli.operate.security.revocation import REVOKED
from mpreg_cli.program.exits import say
from mpreg_core import Endpoint, client_uri
from mpreg_core.durable_files import make_folder, replacing
from mpreg_node.config.model import Peer
from mpreg_node.security.authority import Authority

OPERATOR, ENV, PROMETHEUS, ALERTS = "operator", "env", "prometheus.yml", "alerts.yml"
ROLES = {"admin": "admin", "prometheus": "viewer"}
"""The name of each client and of its files, and its role."""


def write_operator(out: Path, ca: Path, authority: Authority, hubs: Sequence[str]) -> bool:
    """Write the missing files, and return True if any were. `hubs` are the global hubs' hosts. Raises `OSError`."""
    directory = out / OPERATOR
    make_folder(directory, 0o700)
    before = set(directory.iterdir())
    for name, role in ROLES.items():
        if (file := directory / f"{name}.pem") not in before:
            issue_files(authority, ca, client_uri(authority.federation, name, role), (), CA_DAYS, file)
    contents = {
        CA_CERT: (ca / CA_CERT).read_bytes(),
        REVOKED: (ca / REVOKED).read_bytes(),
        ALERTS: files("mpreg_cli.operate.init").joinpath(ALERTS).read_bytes(),
        PROMETHEUS: _prometheus(sorted(hubs)).encode(),
        ENV: _env(directory.resolve(), sorted(hubs)).encode(errors="surrogateescape"),
    }
    for name, content in contents.items():
        if (file := directory / name) not in before:
            with replacing(file) as opened:
                opened.write(content)
        elif file.read_bytes() != content:
            say(f"kept {file}, which is edited or out of date; for a current one, delete it and run this again")
    return bool(set(directory.iterdir()) - before)


def _api(host: str) -> str:
    return f"https://{Endpoint(host, Peer().listen_port)}"


def _env(directory: Path, hubs: Sequence[str]) -> str:
    return f"""\
# Source this file. Then commands, `mpreg serve` and `Client()` connect as an admin.
# bash and zsh find this directory wherever it is. Other shells need its path below.
mpreg_dir=$(CDPATH= cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" >/dev/null 2>&1 && pwd) || true
[ -n "${{BASH_SOURCE:-}}${{ZSH_VERSION:-}}" ] && [ -f "$mpreg_dir/admin.pem" ] || mpreg_dir={quote(str(directory))}
export MPREG_API={quote(_api(hubs[0]))}
export MPREG_HUBS={quote(",".join(str(Endpoint(host, Peer().routing_port)) for host in hubs))}
export MPREG_CA_FILE="$mpreg_dir/{CA_CERT}"
export MPREG_CRL_FILE="$mpreg_dir/{REVOKED}"
export MPREG_CERT_FILE="$mpreg_dir/admin.pem"
export MPREG_KEY_FILE="$mpreg_dir/admin.key"
# A token would be used instead of the certificate.
unset MPREG_TOKEN MPREG_TOKEN_FILE mpreg_dir
"""


def _prometheus(hubs: Sequence[str]) -> str:
    sources = "\n".join(
        f'      - {{url: "{_api(host)}/api/prometheus/nodes", refresh_interval: 15s, tls_config: *tls}}'
        for host in hubs
    )
    return f"""\
# Prometheus needs these files beside this one: {ALERTS}, {CA_CERT}, prometheus.pem and prometheus.key.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - {ALERTS}

scrape_configs:
  - job_name: mpreg
    scheme: https
    honor_labels: true
    tls_config: &tls {{ca_file: {CA_CERT}, cert_file: prometheus.pem, key_file: prometheus.key}}
    # Each global hub lists all nodes. Prometheus keeps the last list of a hub that is down.
    # So if a hub is gone for good, replace its line and reload Prometheus.
    http_sd_configs:
{sources}
    # Hubs learn of a node's tags at different times. Prometheus would scrape it once for each set of labels.
    relabel_configs:
      - {{action: labeldrop, regex: "(tag|meta)_.*"}}
"""
