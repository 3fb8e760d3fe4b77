"""The Kubernetes manifests of `contrib/deploy`, as pods with their variables and their DNS names."""

import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

DEPLOY = Path(__file__).resolve().parents[2] / "contrib" / "deploy"


def kustomized(directory=DEPLOY / "kubernetes"):
    """The objects that `kubectl apply --kustomize` would create. Skips the test without kubectl."""
    if shutil.which("kubectl") is None:
        pytest.skip("kubectl is not installed")
    return list(yaml.safe_load_all(subprocess.check_output(("kubectl", "kustomize", directory))))


class Pod(NamedTuple):
    """`names` resolve to it before it is ready: those of headless services that publish such pods."""

    name: str
    spec: dict
    names: list[str]

    def env(self, address, container=None):
        """The variables of its node, or of another container, if it has this address. They lack the secrets."""
        fields = {"metadata.name": self.name, "metadata.namespace": "default", "status.podIP": address}
        container = container or self.spec["containers"][0]
        return {
            each["name"]: each["value"] if "value" in each else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in container["env"]
        }


def pods(objects):
    """The pods of all StatefulSets."""
    headless = {
        each["metadata"]["name"]: each["spec"]["selector"]
        for each in objects
        if each["kind"] == "Service"
        if each["spec"].get("clusterIP") == "None" and each["spec"].get("publishNotReadyAddresses")
    }
    found = []
    for each in (each for each in objects if each["kind"] == "StatefulSet"):
        template, governing = each["spec"]["template"], each["spec"]["serviceName"]
        labels = template["metadata"]["labels"].items()
        services = [service for service, selector in headless.items() if selector.items() <= labels]
        for number in range(each["spec"]["replicas"]):
            name = f"{each['metadata']['name']}-{number}"
            own = [f"{name}.{governing}"] if governing in services else []
            found.append(Pod(name, template["spec"], [*services, *own]))
    return found
