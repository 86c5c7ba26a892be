"""What the clients' port shows to the Internet if the node has no `admin_listen`."""

from harness import API_KEY, cluster
from harness.advice import setting


async def test_only_private_addresses_get_the_metrics_and_the_admin_page() -> None:
    # The test is the node's proxy, so it can name any client.
    async with cluster(1, mesh=False, listen_host="0.0.0.0", args=setting("client.trusted_proxies=127.0.0.1")) as (node,):

        async def status_codes(client: str, *paths: str) -> set[int]:
            return {await node.get_status_code(path, **{"X-Forwarded-For": client, "X-API-Key": API_KEY}) for path in paths}

        assert await status_codes("198.51.100.7", "/metrics", "/admin", "/admin/login") == {403}
        assert await status_codes("198.51.100.7", "/api/status", "/readyz", "/healthz") == {200}
        assert await status_codes("10.0.0.9", "/metrics", "/admin") == {200}
        assert await node.get_status_code("/metrics") == 200
