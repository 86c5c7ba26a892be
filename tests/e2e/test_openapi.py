"""The OpenAPI document of the server API, and calls generated from it."""

import asyncio
import sys

import aiohttp
from harness import API_KEY, cluster

# `drain` and `drain_node` would stop the node. Valid JSON always gets status 200, even if the call is refused, and
# Centrifugo's libraries send empty values of any type for omitted fields. So the status doesn't show whether the data
# was valid.
OPTIONS = [
    "--exclude-path=/api/drain",
    "--exclude-path=/api/drain_node",
    "--exclude-checks=negative_data_rejection,positive_data_acceptance",
    "--phases=coverage,fuzzing",
    "--max-examples=5",
    "--request-timeout=60",
    "--suppress-health-check=too_slow",
    "--max-failures=5",
    "--generation-deterministic",
    "--workers=1",
    "--no-color",
]


async def test_calls_generated_from_the_document_get_the_responses_that_it_describes():
    async with cluster(1) as c:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "schemathesis.cli", "run", f"{c[0].http}/api/openapi.json"),
            *("--header", f"X-API-Key: {API_KEY}", *OPTIONS),
            cwd=c.directory,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            output, _ = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        assert process.returncode == 0, output.decode()


async def test_every_node_serves_the_document_without_a_key():
    async with cluster(2) as c, aiohttp.ClientSession() as session:
        documents = []
        for node in c.nodes:
            async with session.get(f"{node.http}/api/openapi.json") as response:
                assert response.status == 200
                documents.append(await response.json())
        assert documents[0] == documents[1] and "/api/publish" in documents[0]["paths"]
