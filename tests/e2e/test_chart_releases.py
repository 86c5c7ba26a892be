"""Installs, upgrades and rolls back the Helm chart on a real API server."""

import pathlib
from collections.abc import Iterator
from typing import Any

import pytest
from harness.control_plane import ApiServer, Namespace, control_plane
from harness.releases import LAST_RELEASE, check_out
from test_kubernetes import CHART, OPENSHIFT, VALUES, needs_helm, parent_chart

pytestmark = [pytest.mark.kubernetes, needs_helm]

RELEASE_0_4, RELEASE_0_5, RELEASE_0_7 = "f6bd89b2", "ed3df60d", "44301c5b"
VOLUMES = {"storage": {"enabled": True}, "backup": {"enabled": True}}
EARLIER_VALUES = {"image": "example.org/orbweb:1", "imagePullPolicy": "Always", "storage": {"enabled": True}}


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as server:
        yield server


@pytest.fixture
def namespace(api: ApiServer) -> Namespace:
    return Namespace(api)


def identities(namespace: Namespace) -> set[tuple[str, str]]:
    """An object that is deleted and created again gets another UID."""
    resources = ("statefulsets", "services", "configmaps", "persistentvolumeclaims", "ingresses")
    return {(name, it["metadata"]["uid"]) for resource in resources for name, it in namespace.objects(resource).items()}


def pod_spec(namespace: Namespace) -> dict[str, Any]:
    return namespace.objects("statefulsets")["shop"]["spec"]["template"]["spec"]


def test_all_values_are_admitted(namespace: Namespace) -> None:
    values = VALUES | VOLUMES | {"serviceMonitor": {}, "ingress": {"enabled": True, "host": "*.example.org"}}
    assert "WARNING" not in namespace.helm("install", "shop", CHART, values=values)
    assert namespace.objects("services")["its-fullname-external"]["spec"]["type"] == "LoadBalancer"
    assert ":9000/api" in namespace.helm("upgrade", "shop", CHART, "--reuse-values", "--set=adminPort=0,ingress.host=")


def test_a_running_cluster_gets_an_external_service_only_with_an_admin_port(namespace: Namespace) -> None:
    namespace.helm("install", "shop", CHART)
    with pytest.raises(AssertionError, match="set adminPort=9000"):
        namespace.helm("upgrade", "shop", CHART, "--set=service.type=NodePort")
    namespace.helm("upgrade", "shop", CHART, "--set=service.type=NodePort,adminPort=9000")


def test_pods_without_volumes_get_a_directory_and_later_volumes(namespace: Namespace, tmp_path: pathlib.Path) -> None:
    namespace.helm("install", "shop", check_out(CHART, tmp_path, RELEASE_0_7), "--set=replicas=1")
    with pytest.raises(AssertionError, match="Upgrade with replicas=2"):
        namespace.helm("upgrade", "shop", CHART, "--set=replicas=1")

    before = identities(namespace)
    assert "installed without volumes" in namespace.helm("upgrade", "shop", CHART, "--wait", "--set=replicas=2")
    assert {"name": "ephemeral-data", "emptyDir": {}} in pod_spec(namespace)["volumes"]
    assert identities(namespace) == before


@pytest.mark.parametrize("wait", ["--wait", "--wait=legacy"])
def test_waiting_ends_before_the_first_backup(namespace: Namespace, wait: str) -> None:
    namespace.helm("install", "shop", CHART, wait, values=VOLUMES | OPENSHIFT)
    assert namespace.objects("persistentvolumeclaims")["shop-backups"]["status"]["phase"] == "Bound"
    namespace.helm("upgrade", "shop", CHART, wait, "--reuse-values", "--set=image.tag=next")
    pod = namespace.objects("pods")["shop-0"]["spec"]
    assert pod["containers"][0]["image"] == "orbweb:next"
    assert "runAsUser" not in pod["securityContext"]


@pytest.mark.parametrize("commit", [RELEASE_0_4, LAST_RELEASE])
def test_reused_values_get_the_new_defaults(namespace: Namespace, tmp_path: pathlib.Path, commit: str) -> None:
    values = EARLIER_VALUES | {"ingress": {"enabled": True}}
    namespace.helm("install", "shop", check_out(CHART, tmp_path, commit), "--wait", values=values)
    before = identities(namespace)

    namespace.helm("upgrade", "shop", CHART, "--wait", "--reuse-values")
    reused = pod_spec(namespace)
    assert reused["containers"][0].items() >= {"image": values["image"], "imagePullPolicy": "Always"}.items()
    namespace.helm("upgrade", "shop", CHART, "--reuse-values", values=OPENSHIFT)
    assert pod_spec(namespace)["securityContext"].keys() == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}
    namespace.helm("upgrade", "shop", CHART, "--wait", values=values)
    assert pod_spec(namespace) == reused

    namespace.helm("rollback", "shop", 1, "--wait")
    assert identities(namespace) == before


def test_a_new_dependency_leaves_the_objects_of_its_parent_alone(namespace: Namespace, tmp_path: pathlib.Path) -> None:
    ingress = {"ingress": {"enabled": True}}
    parent = parent_chart(tmp_path, CHART, "orbweb")
    for action in ("install", "upgrade"):
        namespace.helm(action, "shop", parent, values=ingress | {"orbweb": ingress})
        assert namespace.objects("services")["shop"]["spec"]["selector"]["app.kubernetes.io/name"] == "shop"
        assert namespace.objects("ingresses").keys() == {"shop", "shop-orbweb"}


@pytest.mark.parametrize("alias", ["orbweb", "realtime"])
def test_an_installed_dependency_keeps_its_names(namespace: Namespace, tmp_path: pathlib.Path, alias: str) -> None:
    earlier = parent_chart(tmp_path / "earlier", check_out(CHART, tmp_path, RELEASE_0_5), alias)
    current = parent_chart(tmp_path / "current", CHART, alias)
    values = {"replicaCount": 0, alias: EARLIER_VALUES | VOLUMES}
    namespace.helm("install", "live", earlier, "--wait", f"--set={alias}.backup.enabled=false", values=values)
    namespace.helm("upgrade", "live", earlier, values=values)
    before = identities(namespace)
    assert {"data-live-2", "live-backups"} <= dict(before).keys()

    namespace.helm("upgrade", "live", current, "--wait", "--reuse-values")
    namespace.helm("upgrade", "live", current, "--wait", values=values)
    assert identities(namespace) == before
    namespace.helm("upgrade", "live", parent_chart(tmp_path / "two", CHART, alias, "cache"), values=values)
    assert namespace.objects("statefulsets").keys() == {"live", "live-cache"}


def test_upgrades_that_would_lose_data_are_refused(namespace: Namespace) -> None:
    namespace.helm("install", "shop", CHART, "--set=fullnameOverride=chat")
    refusals = {"fullnameOverride=other": "another name", "nameOverride=other": "another name"}
    for change, reason in (refusals | {"replicas=1,image.tag=next": "leaves one of 3"}).items():
        with pytest.raises(AssertionError, match=reason):
            namespace.helm("upgrade", "shop", CHART, "--reuse-values", "--set", change)
    namespace.helm("upgrade", "shop", CHART, "--reuse-values", "--set=replicas=1")
