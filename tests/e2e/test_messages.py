"""The golden messages of clients, read by the code that the Python SDK generated from the protocol's own file."""

import base64
import json
import pathlib

import pytest
from centrifuge.protocol import client_pb2
from google.protobuf.json_format import ParseDict

LINES = pathlib.Path(__file__).parents[1].joinpath("fixtures/golden/client-messages.txt").read_text()
MESSAGES = [line.split(" ", 2) for line in LINES.splitlines() if not line.startswith("#")]
# These hold JSON as it is in one format, and the same JSON as bytes in the other.
PAYLOADS = {"data", "conn_info", "chan_info"}


def with_bytes(value: object) -> object:
    """A message in the form in which Google's library reads JSON: it has bytes in base64."""
    if not isinstance(value, dict):
        return [with_bytes(item) for item in value] if isinstance(value, list) else value
    return {name: encoded(field) if name in PAYLOADS else with_bytes(field) for name, field in value.items()}


def encoded(payload: object) -> str:
    text = json.dumps(payload, separators=(",", ":"), ensure_ascii=False)
    return base64.b64encode(text.encode()).decode()


@pytest.mark.parametrize(("kind", "digits", "text"), MESSAGES)
def test_both_formats_of_a_message_mean_the_same(kind: str, digits: str, text: str) -> None:
    read = getattr(client_pb2, kind).FromString(bytes.fromhex(digits))
    # The SDK doesn't know every field, such as the epoch of a publication.
    read.DiscardUnknownFields()
    meant = ParseDict(with_bytes(json.loads(text)), type(read)(), ignore_unknown_fields=True)
    assert read == meant
