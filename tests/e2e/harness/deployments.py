"""Starts a cluster from the files of a release, in each way that the manual describes. Each way gets the same
configuration, opens the ports for application processes by its own means, and says where a user reaches them."""

import contextlib
import os
import pathlib
import re
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import yaml

from .gatewayworker import SECRET
from .hosts import SUBNET, Host
from .machines import Machine, image_config, machine
from .node import orbweb
from .pods import helm, only
from .settings import API_KEY, TOKEN_SECRET

# The name and the address of the test process, which is the application and all its servers.
BACKEND, BACKEND_ADDRESS = "backend.example.org", f"{SUBNET}.254"
REDIS_PASSWORD = "p-deployment-0123456789"
CONFIG_PATH = "/etc/orbweb/orbweb.toml"
# The port of each listener.
PORTS = {
    "listen": 8000,
    "admin_listen": 9000,
    "redis.listen": 6379,
    "workerman.channel_listen": 2206,
    "workerman.global_data_listen": 2207,
    "gatewayworker.listen": 8282,
    "gatewayworker.workers_listen": 1236,
    "gatewayworker.listeners": 7273,
}
# The listeners whose clients are outside the application's network.
PUBLIC = ("listen", "gatewayworker.listen", "gatewayworker.listeners")
# The listeners that can be Unix sockets.
LOCAL = ("redis.listen", "workerman.channel_listen", "workerman.global_data_listen")


@dataclass
class Deployment:
    hosts: list[Host]
    # The user's configuration, without secrets and without the ports above.
    config: str
    ca: pathlib.Path
    stack: contextlib.ExitStack
    machines: list[Machine] = field(default_factory=list)
    # The listeners that their clients can reach.
    offered: set[str] = field(default_factory=set)
    # The directory of each machine's Unix sockets, if the listeners in `LOCAL` are such.
    socket_directory: str = ""
    secrets: dict[str, str] = field(
        default_factory=lambda: {
            "ORBWEB_SECRET": orbweb("secret").stdout.strip(),
            "ORBWEB_TOKEN_HMAC_SECRET": TOKEN_SECRET,
            "ORBWEB_API_KEYS": API_KEY,
            "ORBWEB_REDIS_PASSWORD": REDIS_PASSWORD,
            "ORBWEB_GATEWAYWORKER_SECRET": SECRET,
        }
    )

    def add_machine(self, host: Host, base: str, names: dict[str, list[str]]) -> Machine:
        it = self.stack.enter_context(machine(host, base, {BACKEND: [BACKEND_ADDRESS], **names}))
        it.trust(self.ca)
        return it

    def add_nodes(self, base: str, name: Callable[[int], str], **names: list[str]) -> list[Machine]:
        names |= {name(number): [host.address] for number, host in enumerate(self.hosts)}
        # The headless service of the chart.
        names["orbweb-peers"] = [host.address for host in self.hosts]
        self.machines = [self.add_machine(host, base, names) for host in self.hosts]
        return self.machines


def assets() -> pathlib.Path:
    return pathlib.Path(os.environ["ORBWEB_ASSETS"])


def variable(setting: str) -> str:
    return "ORBWEB_" + setting.upper().replace(".", "_")


def tcp_listeners() -> dict[str, str]:
    """The variables for all listeners that have one address."""
    single = (setting for setting in PORTS if setting != "gatewayworker.listeners")
    return {variable(setting): f"0.0.0.0:{PORTS[setting]}" for setting in single}


def image(it: Deployment) -> None:
    """`docker run` with variables, a mounted configuration, and any ports."""
    config, names = image_config(), [f"n{number}" for number in range(len(it.hosts))]
    env = it.secrets | tcp_listeners() | {"ORBWEB_JOIN": ",".join(names), "ORBWEB_CONFIG": CONFIG_PATH}
    env |= {"ORBWEB_WORKERMAN_LISTEN_ANYWHERE": "true"}
    for name, node in zip(names, it.add_nodes("ORBWEB_IMAGE_ROOT", names.__getitem__), strict=True):
        node.write(CONFIG_PATH, it.config)
        node.start(node.container_command([*config["Entrypoint"], *config["Cmd"]], env | {"ORBWEB_NAME": name}))
    it.offered = set(PORTS)


def compose(it: Deployment) -> None:
    """Both compose files, and one of the user's that adds the configuration and the port of a further listener."""
    directory = assets() / "unpacked/docs/deploy"
    files = [yaml.safe_load((directory / name).read_text()) for name in ("compose.yaml", "compose.ports.yaml")]
    own = {"ORBWEB_CONFIG": CONFIG_PATH}
    files.append({"services": {name: {"environment": own, "ports": ["7273"]} for name in files[0]["services"]}})

    def interpolate(text: str) -> str:
        return re.sub(r"\$\{(\w+):\?[^}]*\}", lambda found: it.secrets[found[1]], text).replace("$$", "$")

    names = list(files[0]["services"])
    for name, node in zip(names, it.add_nodes("ORBWEB_IMAGE_ROOT", names.__getitem__), strict=True):
        parts = [file["services"][name] for file in files]
        env = {key: interpolate(value) for part in parts for key, value in part["environment"].items()}
        assert parts[0]["volumes"] == [f"{name}:{env['ORBWEB_DATA_DIR']}"]
        node.write(CONFIG_PATH, it.config)
        node.start(node.container_command([*image_config()["Entrypoint"], *parts[0]["command"]], env))
        published = {int(port.split(":")[-1]) for part in parts for port in part["ports"] if not port.startswith("127.")}
        assert published <= {PORTS[setting] for setting in PUBLIC}, "a port for application processes is public"
        it.offered = {setting for setting, port in PORTS.items() if setting not in PUBLIC or port in published}


def chart_objects(it: Deployment) -> list[dict[str, Any]]:
    ports = dict(zip(("redis", "channel", "globalData"), (PORTS[setting] for setting in LOCAL), strict=True))
    values = {
        "replicas": len(it.hosts),
        "config": f'partition = "majority"\nworkerman.listen_anywhere = true\n{it.config}',
        "adminPort": PORTS["admin_listen"],
        "ports": ports | {"gatewayWorker": PORTS["gatewayworker.listen"]},
        "extraPorts": [{"name": "devices", "port": PORTS["gatewayworker.listeners"]}],
        "backup": {"enabled": True, "keep": 2},
    }
    (package,) = assets().glob("orbweb-*.tgz")
    return list(yaml.safe_load_all(helm("template", "orbweb", str(package), values=values)))


def pod_command(it: Deployment, node: Machine, name: str, pod: dict[str, Any]) -> list[str]:
    """Prepares the files of a pod, and returns the command of its container."""
    objects, (container,), security = chart_objects(it), pod["containers"], pod["securityContext"]
    for mount in container["volumeMounts"]:
        volume: dict[str, Any] = next((it for it in pod["volumes"] if it["name"] == mount["name"]), {})
        if "configMap" in volume:
            for file, text in only(objects, "ConfigMap")["data"].items():
                node.write(f"{mount['mountPath']}/{file}", text)
        else:
            node.mount_volume(mount["mountPath"], f"mode=2775,gid={security['fsGroup']}")
    if container["securityContext"]["readOnlyRootFilesystem"]:
        node.make_read_only()
    # Kubernetes describes each Service in variables.
    env = {"ORBWEB_PORT": "tcp://10.96.0.7:8000", "ORBWEB_SERVICE_HOST": "10.96.0.7"}
    for port in only(objects, "Service", "orbweb")["spec"]["ports"]:
        env[variable("service.port." + port["name"].replace("-", "_"))] = str(port["port"])
        env[variable(f"port.{port['port']}.tcp")] = f"tcp://10.96.0.7:{port['port']}"
    env |= it.secrets if container.get("envFrom") else {}
    for item in container["env"]:
        key = item.get("valueFrom", {}).get("secretKeyRef", {}).get("key")
        if reference := item.get("valueFrom", {}).get("configMapKeyRef"):
            env[item["name"]] = only(objects, "ConfigMap")["data"][reference["key"]]
        elif key is None or key in it.secrets:
            env[item["name"]] = it.secrets[key] if key else item.get("value", name)
    command = container.get("command") or [*image_config()["Entrypoint"], *container["args"]]
    return node.container_command(command, env, f"{security['runAsUser']}:{security['runAsGroup']}")


def chart(it: Deployment) -> None:
    """The pods of the packaged chart. Applications reach only the ports of its Service."""
    objects = chart_objects(it)
    pod = only(objects, "StatefulSet")["spec"]["template"]["spec"]
    for number, node in enumerate(it.add_nodes("ORBWEB_IMAGE_ROOT", "orbweb-{}.orbweb-peers".format)):
        node.start(pod_command(it, node, f"orbweb-{number}", pod))
    ports = {port["port"] for port in only(objects, "Service", "orbweb")["spec"]["ports"]}
    it.offered = {setting for setting, port in PORTS.items() if port in ports}


def backup_job(it: Deployment) -> tuple[Machine, list[str]]:
    """The pod of the chart's CronJob, and its command."""
    pod = only(chart_objects(it), "CronJob")["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    job = it.add_machine(it.hosts[0], "ORBWEB_IMAGE_ROOT", {"orbweb": [it.hosts[1].address]})
    return job, pod_command(it, job, "orbweb-backup", pod)


def systemd(it: Deployment, base: str, install: Callable[[Machine, str], None]) -> None:
    """Machines on which the application uses Unix sockets."""
    it.offered, it.socket_directory = set(PORTS), "/run/orbweb"
    settings = {setting: f"0.0.0.0:{port}" for setting, port in PORTS.items() if setting != "gatewayworker.listeners"}
    settings |= {setting: f"unix:{it.socket_directory}/{setting}" for setting in LOCAL}
    settings |= {"secret": it.secrets["ORBWEB_SECRET"], "token.hmac_secret": TOKEN_SECRET}
    settings |= {"redis.password": REDIS_PASSWORD, "gatewayworker.secret": SECRET}
    lines = [f'{setting} = "{value}"' for setting, value in settings.items()]
    lines += [f'api.keys = ["{API_KEY}"]', f"join = {[f'n{number}' for number in range(len(it.hosts))]}"]
    for number, node in enumerate(it.add_nodes(base, "n{}".format)):
        node.boot()
        install(node, "\n".join([f'name = "n{number}"', *lines, it.config]))
        node.shell("usermod --append --groups orbweb www-data && systemctl enable --now --no-block orbweb")


def unit(it: Deployment) -> None:
    """The archive, installed with the commands of the manual."""
    page = (assets() / "unpacked/docs/recipes/install.md").read_text()
    commands = page.split("\n## systemd\n")[1].split("```sh\n")[1].split(" &&\n  systemctl enable")[0]

    def install(node: Machine, config: str) -> None:
        (archive,) = assets().glob("orbweb-*-linux-*.tar.gz")
        subprocess.run(["tar", "-xf", archive, "--strip-components=1", "-C", node.root / "opt"], check=True)
        shutil.copy(node.root / "opt/orbweb", node.root / "usr/local/bin")
        node.write("/opt/orbweb.toml", config)
        node.shell(f"cd /opt\n{commands}")

    systemd(it, "ORBWEB_SYSTEMD_ROOT", install)


def package(it: Deployment) -> None:
    """The Debian package, on a system that has only its dependencies and systemd."""
    systemd(it, "ORBWEB_PACKAGE_ROOT", lambda node, config: node.write(CONFIG_PATH, config))


DEPLOYMENTS = (image, compose, chart, unit, package)
