"""The manifest and the update script of docs/operations/kubernetes.md keep the quorum, and keep clients connected."""

import json
import re
from pathlib import Path
from typing import Any

import yaml

from pyraft_lite.testing.processes import WAIT_TIMEOUT
from raftexample import raft_example
from tests.docs.walk_through import ROOT, blocks, run

PAGE = "docs/operations/kubernetes.md"

KUBECTL = """
sleep() { :; }
fails_once() { [ ! -e "$1" ] && touch "$1"; }
kubectl() {
    shift 2
    case "$*" in
    "get statefulset"*) echo 2 ;;
    wait*) ;;
    "get pods"*'!=2'*) echo shop-0 shop-2 ;;
    "get pods"*) if fails_once "terminating-$pod"; then echo absent >>calls; else echo "pod/$pod"; fi ;;
    exec*status) if fails_once "degraded-$2"; then echo degraded >>calls; return 3; fi; echo healthy >>calls ;;
    "create --raw /api/v1/namespaces/default/pods/$pod/eviction -f -")
        cat >"$pod.json"
        if fails_once "budget-$pod"; then echo denied >>calls; return 1; fi
        echo "evicted-$pod" >>calls
        rm "degraded-$pod" ;;
    *) exit 2 ;;
    esac
}
"""
"""Stands in for a cluster with two outdated pods, in which each step has to be retried once."""


def specs_of(kind: str) -> dict[str, Any]:
    """Returns the specs of the manifest's objects of one kind, by name."""
    (manifest,) = re.findall(r"^```yaml\n(.*?)^```", (ROOT / PAGE).read_text(), re.MULTILINE | re.DOTALL)
    return {each["metadata"]["name"]: each["spec"] for each in yaml.safe_load_all(manifest) if each["kind"] == kind}


def test_a_grpcio_channel_gets_a_fixed_address_for_each_pod():
    (target,) = re.findall(r'grpcio_channel\("(.+?)"', (ROOT / PAGE).read_text())
    pods = [f"shop-{number}" for number in range(specs_of("StatefulSet")["shop"]["replicas"])]
    assert target.split(",") == [f"{pod}:50061" for pod in pods]
    for pod in pods:
        assert specs_of("Service")[pod] == {
            "publishNotReadyAddresses": True,
            "selector": {"statefulset.kubernetes.io/pod-name": pod},
            "ports": [{"port": 50061}],
        }


def test_the_services_do_not_set_variables_in_the_pods():
    assert specs_of("StatefulSet")["shop"]["template"]["spec"]["enableServiceLinks"] is False


def test_the_manifest_spreads_the_nodes_and_leaves_restarts_to_evictions():
    specs = {kind: specs_of(kind)["shop"] for kind in ("StatefulSet", "PodDisruptionBudget")}
    template = specs["StatefulSet"]["template"]
    pods = {"matchLabels": template["metadata"]["labels"]}
    assert specs["StatefulSet"]["updateStrategy"]["type"] == "OnDelete"
    assert specs["PodDisruptionBudget"] == {"maxUnavailable": 1, "selector": pods}
    rules = template["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert rules == [{"topologyKey": "kubernetes.io/hostname", "labelSelector": pods}]


def test_a_service_has_the_flags_of_the_manifest():
    manifest = (ROOT / PAGE).read_text().partition("```yaml")[2].partition("```")[0]
    flags = set(re.findall(r"(--\w+)=", manifest))
    assert {"--raft_id"} < flags <= {flag for each in raft_example.main.params for flag in each.opts}


def test_the_pods_read_the_secret_that_the_page_creates():
    page = (ROOT / PAGE).read_text()
    ((name, file),) = re.findall(r"create secret generic (\S+) --from-file=(\S+)", page)
    pod = specs_of("StatefulSet")["shop"]["template"]["spec"]
    (container,) = pod["containers"]
    (volume,) = (each["name"] for each in pod["volumes"] if each["secret"]["secretName"] == name)
    (directory,) = (each["mountPath"] for each in container["volumeMounts"] if each["name"] == volume)
    assert {"name": "RAFT_TLS_SECRET_FILE", "value": f"{directory}/{file}"} in container["env"]


def test_the_script_checks_the_status_before_each_eviction_and_waits_for_the_new_pod(tmp_path: Path):
    run([KUBECTL, *blocks(PAGE, "bash")], tmp_path, WAIT_TIMEOUT)
    expected = []
    for pod in ("shop-0", "shop-2"):
        expected += ["degraded", "healthy", "denied", "healthy", f"evicted-{pod}", "absent", "degraded", "healthy"]
        assert json.loads((tmp_path / f"{pod}.json").read_text())["metadata"] == {"name": pod}
    assert (tmp_path / "calls").read_text().split() == expected
