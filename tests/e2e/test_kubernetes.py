"""The manifests and the Helm chart in docs/deploy/kubernetes: they are valid, they match, and pods that run as they
specify form a cluster."""

import asyncio
import json
import os
import pathlib
import re
import shutil
from typing import Any

import pytest
import yaml
from harness import cluster
from harness.hosts import hosts
from harness.node import Node
from harness.pods import MANIFESTS, helm, kubernetes, only
from harness.programs import program
from harness.skips import NO_CONDA

CHART = MANIFESTS.with_name("chart")
# The oldest and the newest Kubernetes version to validate against.
VERSIONS = ("1.27", "1.37")
# Enables every feature of the chart. Each string that begins with "its-" must appear in the output.
VALUES = {
    "image": {"repository": "its-image", "tag": "its-tag", "pullPolicy": "Always"},
    "nameOverride": "its-name",
    "fullnameOverride": "its-fullname",
    "podSecurityContext": {"seLinuxOptions": {"level": "its-category"}},
    "securityContext": {"capabilities": {"drop": ["ALL", "its-capability"]}},
    "service": {
        "type": "LoadBalancer",
        "annotations": {"scheme": "its-scheme"},
        "externalTrafficPolicy": "Local",
        "loadBalancerClass": "example.org/its-balancer",
        "loadBalancerSourceRanges": ["192.0.2.0/24"],
    },
    "imagePullSecrets": [{"name": "its-registry"}],
    "secret": "its-secret",
    "extraEnv": [{"name": "ORBWEB_LOG_LEVEL", "value": "its-level"}],
    "extraEnvFrom": [{"secretRef": {"name": "its-variables"}}],
    "adminPort": 9000,
    "ports": {"redis": 6379, "channel": 2206, "globalData": 2207, "gatewayWorker": 8282, "register": 1238},
    "extraPorts": [{"name": "its-devices", "port": 7273}],
    "backup": {"enabled": True, "schedule": "its-schedule", "keep": 3, "size": "2Gi", "className": "its-archive"},
    "storage": {"enabled": True, "size": "1Gi", "className": "its-disk"},
    "volumes": [{"name": "tls", "secret": {"secretName": "its-certificate"}}],
    "volumeMounts": [{"name": "tls", "mountPath": "/tls"}],
    "labels": {"team": "its-team"},
    "podLabels": {"role": "its-role"},
    "podAnnotations": {"note": "its-note"},
    "nodeSelector": {"disk": "its-ssd"},
    "tolerations": [{"key": "its-taint", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "its-rack"}]}},
    "priorityClassName": "its-priority",
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "its-zone", "whenUnsatisfiable": "DoNotSchedule"}],
    "serviceAccount": {"create": True, "name": "its-account", "annotations": {"role": "its-right"}},
    "ingress": {
        "enabled": True,
        "className": "its-controller",
        "host": "its-host.example.org",
        "tls": "its-tls",
        "paths": ["/its-path"],
        "annotations": {"timeout": "its-timeout"},
    },
    "serviceMonitor": {"enabled": True, "labels": {"release": "its-prometheus"}},
}
HEAD = """\
# Three nodes on Kubernetes, made from the chart beside this file; ../../recipes/kubernetes.md says how to use it.
# Written by: ORBWEB_WRITE_MANUAL=1 .ci/test sdk tests/e2e/test_kubernetes.py
"""
# Names from other charts, a typo, a name in the wrong case, and a string instead of a number.
WRONG = ("replicaCount=5", "enabled=false", "storage.enable=true", "adminport=9000", "replicas=two")
WITHOUT_DEFAULT = ("enabled", "global", "imagePullPolicy")
OPENSHIFT = {"podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None}}
needs_helm = pytest.mark.skipif(program("helm") is None, reason=NO_CONDA)


def render(release: str = "orbweb", chart: pathlib.Path = CHART, **values: object) -> list[dict[str, Any]]:
    return list(yaml.safe_load_all(helm("template", release, str(chart), values=values)))


def parent_chart(directory: pathlib.Path, chart: pathlib.Path, *aliases: str) -> pathlib.Path:
    """An application's chart from `helm create`, which depends on `chart` under each alias."""
    directory.mkdir(exist_ok=True)
    parent = directory / "shop"
    helm("create", str(parent))
    shutil.copytree(chart, parent / "charts/orbweb")
    with (parent / "Chart.yaml").open("a") as file:
        yaml.safe_dump({"dependencies": [{"name": "orbweb", "version": "*", "alias": it} for it in aliases]}, file)
    return parent


def pod_of(objects: list[dict[str, Any]]) -> dict[str, Any]:
    return only(objects, "StatefulSet")["spec"]["template"]["spec"]


def everything() -> list[dict[str, Any]]:
    """The objects that the chart renders with all values set."""
    return render(**VALUES)


@needs_helm
def test_the_manifests_match_the_chart() -> None:
    helm("lint", "--strict", str(CHART))
    lines = helm("template", "orbweb", str(CHART)).splitlines()
    text = HEAD + "\n".join(line for line in lines if line and not re.search("^# Source: |helm.sh/chart|: Helm$", line)) + "\n"
    if os.environ.get("ORBWEB_WRITE_MANUAL"):
        MANIFESTS.write_text(text)
    assert MANIFESTS.read_text() == text, "the chart has changed: run the command in line 2 of the manifests"


@needs_helm
@pytest.mark.parametrize("version", VERSIONS)
def test_all_objects_of_the_chart_pass_schema_validation(version: str) -> None:
    import kubernetes_validate

    objects = everything()
    own = [each for each in objects if not each["apiVersion"].startswith("monitoring.coreos.com/")]
    assert len(own) == len(objects) - 1 == 11
    for each in own:
        kubernetes_validate.validate(each, version, strict=True)


@needs_helm
def test_each_value_has_an_effect_and_unknown_values_are_rejected() -> None:
    made = json.dumps(everything())
    assert [it for it in re.findall(r"its-\w+", json.dumps(VALUES)) if it not in made] == []
    defaults = yaml.safe_load((CHART / "values.yaml").read_text())
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert set(schema["propertyNames"]["enum"]) == set(schema["properties"]) == {*defaults, *WITHOUT_DEFAULT}
    for name, known in schema["properties"].items():
        assert "properties" not in known or known["properties"].keys() == defaults[name].keys(), name
    for wrong in WRONG:
        with pytest.raises(AssertionError, match=re.split(r"[.=]", wrong)[-2]):
            helm("template", "orbweb", str(CHART), "--set", wrong)


@needs_helm
def test_a_parent_chart_can_enable_and_disable_this_one(tmp_path: pathlib.Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts" / "orbweb")
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    used = {"name": "orbweb", "version": chart["version"], "repository": "", "condition": "orbweb.enabled"}
    around = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [used]}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(around))
    made = {on: helm("template", "shop", str(tmp_path), "--set", f"orbweb.enabled={on}") for on in ("true", "false")}
    assert "kind: StatefulSet" in made["true"]
    assert not made["false"].strip()


@needs_helm
@pytest.mark.parametrize("release", ["shop", "shop".ljust(53, "s")])
def test_dependencies_share_no_name_and_no_pods(tmp_path: pathlib.Path, release: str) -> None:
    ingress = {"ingress": {"enabled": True}}
    values = ingress | {"backup": {"enabled": True}, "serviceAccount": {"create": True}}
    objects = render(release, parent_chart(tmp_path, CHART, "orbweb", "cache"), **ingress, orbweb=values, cache=values)
    names = [(each["kind"], each["metadata"]["name"]) for each in objects]
    assert len(set(names)) == len(names)
    assert all(len(name) <= 52 for kind, name in names if kind in ("StatefulSet", "CronJob"))
    pods = [each["spec"]["template"]["metadata"]["labels"] for each in objects if "template" in each.get("spec", {})]
    for service in (each for each in objects if each["kind"] == "Service"):
        assert sum(service["spec"]["selector"].items() <= labels.items() for labels in pods) == 1


@needs_helm
def test_a_release_of_its_own_has_its_name_without_access_to_the_cluster() -> None:
    only(render("shop"), "StatefulSet", "shop")
    only(render("shop", nameOverride="chat"), "StatefulSet", "shop-chat")
    only(render("shop", fullnameOverride="chat"), "StatefulSet", "chat")


@needs_helm
def test_no_pod_needs_a_fixed_user() -> None:
    for values in (OPENSHIFT, {"podSecurityContext": None}):
        made = json.dumps(render(**values, storage={"enabled": True}, backup={"enabled": True}))
        assert not re.search('"(runAsUser|runAsGroup|fsGroup)"', made)


@needs_helm
def test_the_defaults_of_a_parent_can_remove_the_fixed_user(tmp_path: pathlib.Path) -> None:
    parent = parent_chart(tmp_path, CHART, "orbweb")
    with (parent / "values.yaml").open("a") as file:
        file.write('orbweb: { podSecurityContext: { runAsUser: "" } }')
    assert "runAsUser" not in json.dumps(render("shop", parent))


@needs_helm
def test_an_ingress_may_have_a_wildcard_host_and_no_tls() -> None:
    ingress = {"enabled": True, "host": "*.example.org"}
    spec = only(render(ingress=ingress), "Ingress")["spec"]
    assert spec["tls"][0]["hosts"] == [spec["rules"][0]["host"]] == ["*.example.org"]
    assert "tls" not in only(render(ingress=ingress | {"tls": False}), "Ingress")["spec"]


@needs_helm
def test_a_load_balancer_exposes_only_the_named_ports_and_restarts_no_pod() -> None:
    values = {"adminPort": 9000, "ports": VALUES["ports"], "extraPorts": [{"name": "devices", "port": 7273}]}
    service = {"type": "LoadBalancer", "port": 443, "expose": ["http", "devices"]}
    objects = render(**values, service=service)
    ports = only(objects, "Service", "orbweb-external")["spec"]["ports"]
    assert ports == [{"name": "http", "port": 443, "targetPort": 8000}, *values["extraPorts"]]
    assert only(objects, "StatefulSet") == only(render(**values), "StatefulSet")
    with pytest.raises(AssertionError, match="service.expose has devices, but the open ports are: http"):
        render(service=service)


@needs_helm
@pytest.mark.parametrize("kind", ["LoadBalancer", "NodePort"])
def test_an_external_service_never_has_the_port_of_the_metrics_and_the_admin_page(kind: str) -> None:
    objects = render(service={"type": kind})
    assert {"name": "ORBWEB_ADMIN_LISTEN", "value": "0.0.0.0:9000"} in pod_of(objects)["containers"][0]["env"]
    assert [port["name"] for port in only(objects, "Service", "orbweb")["spec"]["ports"]] == ["http", "admin"]
    assert [port["name"] for port in only(objects, "Service", "orbweb-external")["spec"]["ports"]] == ["http"]


@needs_helm
def test_each_pod_has_one_data_directory_and_by_default_a_volume_claim() -> None:
    def storage(**values: object) -> tuple[list[str], bool]:
        objects = render(**values)
        mounts = pod_of(objects)["containers"][0]["volumeMounts"]
        names = [mount["name"] for mount in mounts if mount["mountPath"] == "/var/lib/orbweb"]
        return names, "volumeClaimTemplates" in only(objects, "StatefulSet")["spec"]

    assert storage() == (["data"], True)
    assert storage(storage={"enabled": False}) == storage(config='data_dir = "none"') == (["ephemeral-data"], False)
    assert storage(volumeMounts=[{"name": "own", "mountPath": "/var/lib/orbweb"}]) == (["own"], False)
    assert "ORBWEB_DATA_DIR" not in json.dumps(render(config='data_dir = "none"')), "it would override the file"


def test_the_chart_and_the_compose_file_grant_clients_nothing() -> None:
    compose = yaml.safe_load((CHART.parents[1] / "compose.yaml").read_text())
    assert "_ALLOW_" not in json.dumps(compose)
    assert "allow_" not in yaml.safe_load((CHART / "values.yaml").read_text())["config"]


@needs_helm
def test_scaling_does_not_change_the_pod_spec() -> None:
    """Otherwise Kubernetes would restart the remaining pods while it stops the surplus ones."""

    def pods(replicas: int) -> dict[str, Any]:
        made = helm("template", "orbweb", str(CHART), "--set", f"replicas={replicas}")
        spec = only(list(yaml.safe_load_all(made)), "StatefulSet")["spec"]
        assert spec.pop("replicas") == replicas
        return spec

    assert pods(1) == pods(2) == pods(5)


@needs_helm
def test_port_numbers_are_unique() -> None:
    """kubectl merges ports by number only."""
    objects = everything()
    ports = [each["spec"]["ports"] for each in objects if each["kind"] == "Service"]
    ports.append(only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]["ports"])
    numbers = [[port.get("port") or port["containerPort"] for port in each] for each in ports]
    offered = [8000, 9000, 6379, 2206, 2207, 8282, 1238, 7273]
    assert numbers == [offered, [8000, 8282], offered[:2], offered]


@needs_helm
def test_a_new_cluster_expects_its_pods_and_scaling_restarts_none() -> None:
    def render(**values: object) -> tuple[str, dict[str, Any]]:
        objects = list(yaml.safe_load_all(helm("template", "shop", str(CHART), values=values)))
        return only(objects, "ConfigMap")["data"]["bootstrap-expect"], only(objects, "StatefulSet")["spec"]["template"]

    expected, pod = render()
    assert expected == "3"
    assert render(replicas=5) == ("5", pod)
    assert render(replicas=5, bootstrapExpect=3) == ("3", pod)
    assert render(replicas=1, bootstrapExpect=3) == ("1", pod)


def test_the_manual_names_each_public_path() -> None:
    paths = yaml.safe_load((CHART / "values.yaml").read_text())["ingress"]["paths"]
    page = (CHART.parents[2] / "reference" / "chart.md").read_text()
    assert [path for path in paths if f"`{path}`" not in page] == []


@needs_helm
def test_probes_and_the_service_monitor_use_the_admin_port() -> None:
    objects = everything()
    pod = only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]
    assert {"name": "ORBWEB_ADMIN_LISTEN", "value": "0.0.0.0:9000"} in pod["env"]
    assert {"name": "admin", "containerPort": 9000} in pod["ports"]
    ports_used = [pod[probe]["httpGet"]["port"] for probe in ("startupProbe", "readinessProbe", "livenessProbe")]
    ports_used += [end["port"] for end in only(objects, "ServiceMonitor")["spec"]["endpoints"]]
    assert ports_used == ["admin"] * 4
    assert {"name": "tls", "mountPath": "/tls"} in pod["volumeMounts"]


@needs_helm
def test_the_job_label_matches_the_alerts() -> None:
    objects = everything()
    monitor = only(objects, "ServiceMonitor")["spec"]
    services = [each for each in objects if each["kind"] == "Service"]
    labels = [each["metadata"]["labels"] for each in services]
    wanted = monitor["selector"]["matchLabels"].items()
    assert [each[monitor["jobLabel"]] for each in labels if wanted <= each.items()] == ["orbweb"]


@pytest.mark.hosts
async def test_pods_discover_each_other_by_one_dns_name_and_leave_without_data_loss() -> None:
    with hosts(4) as machines:
        async with cluster(0) as c, kubernetes(c) as k8s:
            pods = [k8s.pod(number, machines[number]) for number in range(3)]

            async def start(*starting: Node) -> None:
                for pod in starting:
                    k8s.dns.pods[pod.name] = pod.host
                    pod.launch()
                await asyncio.gather(*(pod.ready(30) for pod in starting))

            async def stop(*stopping: Node) -> None:
                """Stops the pods simultaneously, as Kubernetes does when it scales down."""
                for pod in stopping:
                    pod.terminate()
                for pod in stopping:
                    assert await pod.exit_code(within=40) == 0
                    del k8s.dns.pods[pod.name]

            # The first pod finds only itself, and waits for the others.
            k8s.dns.pods[pods[0].name] = pods[0].host
            pods[0].launch()
            await pods[0].wait_for_log("node.listening")
            assert await pods[0].get_status_code("/readyz") == 503
            await start(*pods[1:])
            await pods[0].ready()
            await c.settled()
            # A pod that moves to another machine keeps its name and gets another address.
            await stop(pods[2])
            moved = k8s.pod(2, machines[3])
            await start(moved)
            await c.settled()
            assert sorted(await c[0].members()) == ["orbweb-0", "orbweb-1", "orbweb-2"]
            channels = [f"chat:{number}" for number in range(50)]
            for channel in channels:
                await moved.publish_until_acknowledged(channel, channel)
            await stop(pods[1], moved)
            await pods[0].ready()
            for channel in channels:
                kept = await pods[0].call("history", channel=channel, limit=10)
                assert [it["data"] for it in kept["publications"]] == [channel]
            # The last pod restarts with no peer running.
            await stop(pods[0])
            await start(pods[0])
