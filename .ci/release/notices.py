"""Prints the licences of all libraries in the binary, as they require for redistribution.

Called by `.ci/release/deb` and `.ci/release/assets`.
"""

import json
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

# Name prefixes of files that contain a licence or a notice.
KINDS = ("license", "licence", "copying", "copyright", "notice", "unlicense")
# Build dependencies whose C sources are compiled into the binary.
COMPILED_IN = ("lua-src",)
# Licences of vendored C sources, in a subdirectory of their package.
NESTED = {"rustfs-mimalloc-sys": "c_src/mimalloc/LICENSE"}
APACHE = "Its text is at <https://www.apache.org/licenses/LICENSE-2.0>, and on Debian in /usr/share/common-licenses."


def metadata(target: str) -> dict:
    """All packages of the workspace and their dependency graph, for the given target."""
    command = ["cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", target]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def linked(graph: dict, root: str) -> set[str]:
    """The ids of all packages that are linked into `root`, without build and dev dependencies."""
    nodes = {node["id"]: node["deps"] for node in graph["nodes"]}
    found, pending = set(), [root]
    while pending:
        if (package := pending.pop()) not in found:
            found.add(package)
            needed = (dep for dep in nodes[package] if any(kind["kind"] is None for kind in dep["dep_kinds"]))
            pending += [dep["pkg"] for dep in needed]
    return found


def notices(package: dict) -> list[str]:
    """The licence texts of a package. If it offers a choice that includes the MIT licence, only that one."""
    directory = Path(package["manifest_path"]).parent
    files = sorted(file for file in directory.iterdir() if file.is_file() and file.name.lower().startswith(KINDS))
    mit = [file for file in files if "mit" in file.name.lower()]
    chosen = mit if mit and " OR " in package["license"].replace("/", " OR ") else files
    texts = [file.read_text(errors="replace").strip() for file in chosen]
    if not texts:
        texts = [f"{package['license']}, by {', '.join(package['authors'])}"]
        texts += [APACHE] if package["license"] == "Apache-2.0" else []
    if nested := NESTED.get(package["name"]):
        texts.append((directory / nested).read_text().strip())
    return texts


def main(target: str) -> None:
    """Prints each text once, below the packages that it belongs to."""
    everything = metadata(target)
    packages = {package["id"]: package for package in everything["packages"]}
    root = next(id_ for id_, package in packages.items() if package["name"] == "orbweb")
    users = defaultdict(list)
    compiled_in = {id_ for id_, package in packages.items() if package["name"] in COMPILED_IN}
    for id_ in linked(everything["resolve"], root) | compiled_in:
        package = packages[id_]
        if package["source"]:
            text = "\n\n".join(notices(package))
            users[text].append(f"{package['name']} {package['version']}")
    for text, names in sorted(users.items(), key=lambda item: min(item[1])):
        print(f"\n{'-' * 80}\n{', '.join(sorted(names))}\n\n{text}")


if __name__ == "__main__":
    main(sys.argv[1])
