"""A node reloads its configuration while clients are connected."""

import asyncio
import pathlib
import signal

import pytest
from harness import API_KEY, SdkError, cluster, connect, eventually, token
from harness.node import BINARY


async def test_a_running_node_applies_reloadable_settings_and_survives_an_invalid_file():
    async with cluster(1) as c, await connect("python", c[0], token=token("alice")) as alice:
        node, text = c[0], c[0].config_path.read_text()

        async def reload(changed: str, event: str) -> None:
            log_count = node.log.count(event)
            node.config_path.write_text(changed)
            node.process.send_signal(signal.SIGHUP)
            await eventually(lambda: node.log.count(event) > log_count, what=event)

        async def status(key: str) -> int:
            return await node.get_status_code("/api/status", **{"X-API-Key": key})

        await alice.subscribe("chat:room")
        await reload("nonsense", "config.not_reloaded")
        # An editor may empty the file before it writes the new text.
        await reload("", "no settings any more")
        assert await status(API_KEY) == 200
        async with await connect("python", node, token=token("bob")) as bob:
            await bob.subscribe("chat:room")
        changed = text.replace(API_KEY, "another-key-0123456789")
        changed = changed.replace("[namespaces.chat]", '[namespaces.chat]\nslow_reader = "latest"')
        await reload(changed.replace("allow_publish = true", ""), "config.reloaded")
        assert [await status(API_KEY), await status("another-key-0123456789")] == [401, 200]
        assert "another-key" not in node.log
        with pytest.raises(SdkError):
            await alice.publish("chat:room", 1)
        await reload("copies = 3\n" + text, "config.needs_restart")
        await alice.publish("chat:room", 2)
        await alice.events.next("publication", channel="chat:room", data=2)
        assert len(alice.events.seen("connected")) == 1


@pytest.mark.hosts
async def test_a_reload_in_a_container_on_the_network_of_the_host_reaches_only_its_node() -> None:
    async with cluster(0, mesh=False, prefix=["unshare", "--pid", "--kill-child", "--mount-proc"]) as c:
        staging, shop = await c.add(), await c.add()
        for node in c:
            node.config_path.write_text(node.config_path.read_text().replace(API_KEY, "another-key-0123456789"))

        children = pathlib.Path(f"/proc/{shop.pid}/task/{shop.pid}/children")
        inside = (await asyncio.to_thread(children.read_text)).strip()
        command = await asyncio.create_subprocess_exec("nsenter", "-t", inside, "--pid", "--mount", BINARY, "reload", "1")
        assert await command.wait() == 0
        assert [await it.get_status_code("/api/status", **{"X-API-Key": API_KEY}) for it in (staging, shop)] == [200, 401]
