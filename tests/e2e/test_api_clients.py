"""Real requests from backends in several languages, whose libraries differ in details."""

import asyncio
import json

import aiohttp
from cent import (
    BatchRequest,
    PresenceStatsRequest,
    PublishRequest,
    SubscribeRequest,
    UnsubscribeRequest,
)
from harness import API_KEY, Node, api, cluster, connect, token

# Every field that the PHP library supports, with empty values as plain PHP encodes them.
PHP = r"""
[, $url, $key] = $argv;
$calls = [
    ['subscribe', ['channel' => 'chat:php', 'user' => 'alice', 'client' => '', 'info' => []]],
    ['publish', ['channel' => 'chat:php', 'data' => ['n' => 1], 'tags' => [], 'delta' => false]],
    ['publish', ['channel' => 'chat:php', 'data' => [], 'idempotency_key' => '']],
    ['publish', ['channel' => 'chat:php', 'data' => null]],
    ['presence_stats', ['channel' => 'chat:php']],
    ['unsubscribe', ['channel' => 'chat:php', 'user' => 'alice', 'client' => '']],
    ['info', []],
];
foreach ($calls as [$method, $params]) {
    $curl = curl_init("$url/api/$method");
    curl_setopt($curl, CURLOPT_POSTFIELDS, json_encode($params));
    curl_setopt($curl, CURLOPT_HTTPHEADER, ['Content-Type: application/json', "X-API-Key: $key"]);
    curl_setopt($curl, CURLOPT_RETURNTRANSFER, true);
    $answer = curl_exec($curl);
    echo json_encode([curl_getinfo($curl, CURLINFO_HTTP_CODE), json_decode($answer)]), "\n";
}
"""


async def php(node: Node) -> list[tuple[int, dict[str, object]]]:
    """Runs the script against a node. Returns the status and the response of each call."""
    process = await asyncio.create_subprocess_exec(
        "php", "-r", PHP, "--", node.http, API_KEY, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    assert process.returncode == 0, output
    return [tuple(json.loads(line)) for line in output.splitlines()]


async def test_php_subscribes_publishes_and_unsubscribes() -> None:
    async with cluster(1) as c, await connect("python", c[0], token=token("alice")) as alice:
        responses = await php(c[0])
        assert len(responses) == 7
        for status, response in responses:
            assert (status, "error" in response) == (200, False), responses
        assert responses[4][1]["result"] == {"num_clients": 1, "num_users": 1}
        await alice.events.next("unsubscribed", channel="chat:php")
        assert [event["data"] for event in alice.events.seen("publication")] == [{"n": 1}, [], None]


async def test_the_python_library_subscribes_and_reads_a_batch() -> None:
    async with (
        cluster(1) as c,
        api(c[0]) as server,
        await connect("python", c[0], token=token("alice")) as alice,
    ):
        await server.subscribe(SubscribeRequest(user="alice", channel="chat:a", client=""))
        stats = PresenceStatsRequest(channel="chat:a")
        publish = PublishRequest(channel="chat:a", data=[], tags={}, delta=False)
        responses = (await server.batch(BatchRequest(requests=[publish, stats]))).replies
        assert (responses[0].offset, responses[1].num_clients) == (1, 1)
        await server.unsubscribe(UnsubscribeRequest(user="alice", channel="chat:a"))
        await alice.events.next("unsubscribed", channel="chat:a")
        # No connection has this id.
        await server.unsubscribe(UnsubscribeRequest(user="alice", channel="chat:a", client="one"))


async def test_newline_delimited_commands_with_the_api_key_in_the_url() -> None:
    """Only the Go library uses this format. The key must never be logged."""
    commands = [
        {"method": "publish", "params": {"channel": "chat:a", "data": {"n": 1}}},
        {"method": "publish", "params": {"channel": "nowhere:a", "data": {"n": 1}}},
        {"method": "history", "params": {"channel": "chat:a", "limit": -1, "since": {}}},
    ]
    async with cluster(1, args=("--set", "log.level=trace")) as c, aiohttp.ClientSession() as http:
        for key, status in ((API_KEY, 200), ("k-wrong-5d1c", 401)):
            body = "".join(json.dumps(command) + "\n" for command in commands)
            async with http.post(f"{c[0].http}/api?api_key={key}", data=body) as response:
                assert response.status == status
                lines = (await response.text()).split("\n")
            if status == 200:
                published, refused, history = map(json.loads, lines)
                assert published["result"]["offset"] == 1
                assert refused["error"]["message"].startswith("unknown channel: ")
                assert [it["data"] for it in history["result"]["publications"]] == [{"n": 1}]
            assert await c[0].get_status_code(f"/api/status?api_key={key}") == status
        await c[0].wait_for_log("node.listening")
        assert API_KEY not in c[0].log and "k-wrong-5d1c" not in c[0].log
