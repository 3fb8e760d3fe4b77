"""A real Prometheus beside a deployment, with the files that `mpreg init` wrote."""

import http.client
import json
import shutil
from contextlib import closing
from urllib.parse import urlencode

import pytest
from namespaces import inside

PORT = 9099


class Prometheus:
    def __init__(self, deployment, host):
        program = shutil.which("prometheus") or pytest.skip("the command `prometheus` is not installed")
        self._namespace = deployment.hosts.of[host]
        flags = "--config.file=operator/prometheus.yml", f"--web.listen-address=127.0.0.1:{PORT}"
        deployment.run(host, "prometheus", "-c", "import os, sys; os.execv(sys.argv[1], sys.argv[1:])", program, *flags)

    def labels(self, query):
        """Return the labels of each series of a query. There are none while it starts."""
        with closing(http.client.HTTPConnection("127.0.0.1", PORT, timeout=15)) as connection:
            try:
                with inside(self._namespace):
                    connection.connect()
            except ConnectionRefusedError:
                return []
            form = {"content-type": "application/x-www-form-urlencoded"}
            connection.request("POST", "/api/v1/query", urlencode({"query": query}), form)
            response = connection.getresponse()
            return [] if response.status == 503 else [it["metric"] for it in json.load(response)["data"]["result"]]

    def scraped(self):
        return {it["node"] for it in self.labels("up == 1")}

    def alerts(self, query="ALERTS"):
        """Return each alert with the hub or the node that it names. By default, pending ones count too."""
        return {(it["alertname"], it.get("hub") or it.get("node")) for it in self.labels(query)}

    def ever_fired(self):
        return self.alerts('max_over_time(ALERTS{alertstate="firing"}[1h])')
