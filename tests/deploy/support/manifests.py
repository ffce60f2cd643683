"""Renders deploy/kubernetes with kustomize, and derives what the kubelet would give each container."""

import functools
import re
from pathlib import Path
from typing import Any, NamedTuple

from ruamel.yaml import YAML

from tests.support import conda
from tests.support.installation import run_checked
from tests.support.processes import ROOT

KUBERNETES = ROOT / "deploy/kubernetes"
GUIDE = ROOT / "docs/deployment/kubernetes.md"


class Process(NamedTuple):
    arguments: list[str]
    """The arguments of the `fastcore` or `fastcore-client` command."""
    environment: dict[str, str]


@functools.cache
def render() -> str:
    return run_checked(conda.program("kustomize", "5.8.1"), "build", KUBERNETES)


@functools.cache
def objects(*kinds: str) -> dict[str, Any]:
    """Return the rendered objects of these kinds by name."""
    return {one["metadata"]["name"]: one for one in YAML(typ="safe").load_all(render()) if one["kind"] in kinds}


def workloads() -> dict[str, Any]:
    return objects("Deployment", "StatefulSet")


def pod_spec(name: str) -> dict[str, Any]:
    return workloads()[name]["spec"]["template"]["spec"]


def container(name: str) -> dict[str, Any]:
    (only,) = pod_spec(name)["containers"]
    return only


def port_number(name: str, port_name: str) -> int:
    return {port["name"]: port["containerPort"] for port in container(name)["ports"]}[port_name]


def secrets() -> dict[str, str]:
    """Return a value for each key that the guide tells the operator to put into the Secret."""
    return {key: key.lower().ljust(64, "0") for key in re.findall(r"^\| `([A-Z_]+)` \|", GUIDE.read_text(), re.M)}


def prepare(name: str, directory: Path, index: int = 1) -> Process:
    """Create the volumes of a workload's pod below `directory`, and return its process with the paths adapted."""
    volumes = {volume["name"]: volume for volume in pod_spec(name)["volumes"]}
    mounts = [mount for mount in container(name)["volumeMounts"] if mount["mountPath"] != "/tmp"]

    def relocate(text: str) -> str:
        for mount in mounts:
            text = text.replace(mount["mountPath"], str(directory / mount["name"]))
        return text

    for mount in mounts:
        (directory / mount["name"]).mkdir(parents=True, exist_ok=True)
        if source := volumes.get(mount["name"], {}).get("configMap"):
            for file, text in objects("ConfigMap")[source["name"]]["data"].items():
                (directory / mount["name"] / file).write_text(relocate(text))
    fields = {
        "metadata.namespace": workloads()[name]["metadata"]["namespace"],
        "metadata.labels['apps.kubernetes.io/pod-index']": str(index),
    }
    environment: dict[str, str] = {}
    for variable in container(name)["env"]:
        match variable:
            case {"valueFrom": {"secretKeyRef": {"name": "fastcore", "key": key}}}:
                value = secrets()[key]
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = fields[path]
            case _:
                value = re.sub(r"\$\((\w+)\)", lambda reference: environment[reference[1]], relocate(variable["value"]))
        environment[variable["name"]] = value
    return Process([relocate(argument) for argument in container(name)["args"]], environment)
