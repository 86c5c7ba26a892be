"""The real etcd, API server and controllers of Kubernetes, on loopback. No container runs: a mock of the kubelet and
the volume provisioner reports the status of pods and claims."""

import asyncio
import contextlib
import json
import pathlib
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

from .node import free_port
from .pods import helm
from .programs import program
from .waiting import eventually

CONTROLLERS = "statefulset,deployment,replicaset,job,disruption,serviceaccount,garbagecollector,pvc-protection"
KUBELET_INTERVAL_S = 0.2


@contextlib.contextmanager
def server(directory: pathlib.Path, command: str) -> Iterator[None]:
    """Runs a third-party server in this directory, which also gets its log."""
    name, *arguments = command.split()
    path = program(name)
    assert path, f"there is no {name}: run .ci/test kubernetes"
    with (
        (directory / f"{name}.log").open("w") as log,
        subprocess.Popen([path, *arguments], cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            yield
        finally:
            process.kill()


def loopback_certificate(directory: pathlib.Path) -> ssl.SSLContext:
    """Writes cert.pem and key.pem, and returns a client context that trusts them."""
    new = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(f"{new} -keyout key.pem -out cert.pem".split(), cwd=directory, check=True, capture_output=True)
    return ssl.create_default_context(cafile=directory / "cert.pem")


class ApiServer:
    def __init__(self, directory: pathlib.Path) -> None:
        self.port = free_port()
        self.kubeconfig = directory / "kubeconfig"
        self._url = f"https://127.0.0.1:{self.port}"
        self._tls = loopback_certificate(directory)
        self._token = secrets.token_hex()
        (directory / "tokens.csv").write_text(f"{self._token},admin,1,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self._url, "certificate-authority": "cert.pem"}}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))

    def request(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(self._url + path, data, headers, method=method)
        with urllib.request.urlopen(request, context=self._tls, timeout=60) as response:
            return json.load(response)


class Namespace:
    """A new namespace that enforces the strictest Pod Security Standard."""

    def __init__(self, api: ApiServer) -> None:
        self._api = api
        metadata = {"generateName": "test-", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        self._name = api.request("POST", "/api/v1/namespaces", {"metadata": metadata})["metadata"]["name"]

    def objects(self, resource: str) -> dict[str, Any]:
        group = {"statefulsets": "apis/apps", "ingresses": "apis/networking.k8s.io"}.get(resource, "api")
        items = self._api.request("GET", f"/{group}/v1/namespaces/{self._name}/{resource}")["items"]
        return {item["metadata"]["name"]: item for item in items}

    def helm(self, *args: object, values: dict[str, Any] | None = None) -> str:
        """Runs helm, and meanwhile the mock of the kubelet."""
        options = (f"--kubeconfig={self._api.kubeconfig}", f"--namespace={self._name}", "--timeout=90s")
        with ThreadPoolExecutor() as pool:
            done = pool.submit(helm, *map(str, args), *options, values=values)
            while wait([done], KUBELET_INTERVAL_S).not_done:
                self.start_pods()
            return done.result()

    def start_pods(self) -> None:
        """Binds a claim only when a pod uses it, as a storage class with `WaitForFirstConsumer` does."""
        for name, pod in self.objects("pods").items():
            if pod["status"]["phase"] != "Pending":
                continue
            for volume in pod["spec"].get("volumes", []):
                if claim := volume.get("persistentVolumeClaim"):
                    self._set_status(f"persistentvolumeclaims/{claim['claimName']}", phase="Bound")
            if pod["spec"]["restartPolicy"] == "Never":
                self._set_status(f"pods/{name}", phase="Succeeded")
            else:
                self._set_status(f"pods/{name}", phase="Running", conditions=[{"type": "Ready", "status": "True"}])

    def _set_status(self, path: str, **status: object) -> None:
        try:
            self._api.request("PATCH", f"/api/v1/namespaces/{self._name}/{path}/status", {"status": status})
        except urllib.error.HTTPError as error:
            # A controller may have deleted the pod meanwhile.
            if error.code != 404 or not path.startswith("pods/"):
                raise


@contextlib.contextmanager
def control_plane(directory: pathlib.Path) -> Iterator[ApiServer]:
    api = ApiServer(directory)
    store = f"http://127.0.0.1:{free_port()}"
    etcd = f"""etcd --listen-client-urls={store} --advertise-client-urls={store}
        --listen-peer-urls=http://127.0.0.1:{free_port()}"""
    api_server = f"""kube-apiserver --etcd-servers={store} --bind-address=127.0.0.1 --secure-port={api.port}
        --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16
        --tls-cert-file=cert.pem --tls-private-key-file=key.pem --token-auth-file=tokens.csv --authorization-mode=RBAC
        --service-account-issuer=test --service-account-key-file=key.pem --service-account-signing-key-file=key.pem"""
    controllers = f"""kube-controller-manager --kubeconfig=kubeconfig --controllers={CONTROLLERS}
        --leader-elect=false --secure-port=0"""

    def wait_for(path: str) -> None:
        asyncio.run(eventually(lambda: api.request("GET", path), within=120, what=f"{path} (logs: {directory})", poll=0.5))

    with server(directory, etcd), server(directory, api_server):
        wait_for("/api/v1/namespaces/default")
        with server(directory, controllers):
            wait_for("/api/v1/namespaces/default/serviceaccounts/default")
            yield api
