"""Decodes the golden client messages with the Python SDK's code, which is generated from the protocol's schema."""

import base64
import json
import pathlib

import pytest
from centrifuge.protocol import client_pb2
from google.protobuf.json_format import ParseDict

LINES = pathlib.Path(__file__).parents[1].joinpath("fixtures/golden/client-messages.txt").read_text()
MESSAGES = [line.split(" ", 2) for line in LINES.splitlines() if not line.startswith("#")]
# These fields are raw JSON in the JSON format, and the same JSON as bytes in Protobuf.
PAYLOADS = {"data", "conn_info", "chan_info"}


def with_bytes(value: object) -> object:
    """Converts a message to Protobuf's JSON mapping, which encodes bytes in base64."""
    if not isinstance(value, dict):
        return [with_bytes(item) for item in value] if isinstance(value, list) else value
    return {name: encoded(field) if name in PAYLOADS else with_bytes(field) for name, field in value.items()}


def encoded(payload: object) -> str:
    text = json.dumps(payload, separators=(",", ":"), ensure_ascii=False)
    return base64.b64encode(text.encode()).decode()


@pytest.mark.parametrize(("kind", "digits", "text"), MESSAGES)
def test_json_and_protobuf_encode_the_same_message(kind: str, digits: str, text: str) -> None:
    read = getattr(client_pb2, kind).FromString(bytes.fromhex(digits))
    # The SDK doesn't know every field, such as the epoch of a publication.
    read.DiscardUnknownFields()
    expected = ParseDict(with_bytes(json.loads(text)), type(read)(), ignore_unknown_fields=True)
    assert read == expected
