"""The chat backend. It needs only Python: python3 chat.py"""

import contextlib
import hashlib
import hmac
import json
import pathlib
import re
import secrets
import time
import urllib.request
from http.client import HTTPException
from http.cookies import SimpleCookie
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

PAGE = pathlib.Path(__file__).with_name("chat.html")
SECRET = pathlib.Path("secret").read_text().strip()
NODES = ["localhost:8001", "localhost:8002"]
logins: dict[str, str] = {}  # user names by cookie


def call(method: str, **params: object) -> None:
    """Calls the server API, on the next node after a failure. The idempotency keys of the callers make that safe."""
    for node in NODES * 5:
        request = urllib.request.Request(f"http://{node}/api/{method}", json.dumps(params).encode())
        request.add_header("X-API-Key", SECRET)
        with contextlib.suppress(OSError, HTTPException), urllib.request.urlopen(request, timeout=6) as response:
            if "result" in json.load(response):
                return
    raise ConnectionError(f"{method} has failed on all nodes")


def publish(channel: str, data: dict) -> None:
    call("publish", channel=channel, data=data, idempotency_key=secrets.token_hex())


def send_private(user: str, text: str) -> bool:
    """Sends "@name message" to the inboxes of that user and of the sender."""
    if to := re.fullmatch(r"@(\w{1,30}) .{1,500}", text):
        call("send", users=[to[1], user], data={"from": user, "text": text}, idempotency_key=secrets.token_hex())
    return to is not None


def stream_answer(user: str) -> None:
    """Publishes word by word, as a language model would."""
    channel = f"answer:{secrets.token_hex(8)}#{user}"
    call("session_set", user=user, key="answer", value=channel)
    for word in range(1, 1001):
        publish(channel, {"text": f"word{word} "})
        time.sleep(0.01)


def handle_hook(hook: str, request: dict, user: str | None) -> dict:
    """Returns the response to a hook request from a node."""
    if hook == "connect":
        if user is None:
            return {"disconnect": {"code": 4501, "reason": "log in first"}}
        return {"result": {"user": user, "channels": ["chat:lobby"]}}
    if hook == "publish":
        text = str(request["data"].get("text", "")).strip()
        if not 0 < len(text) <= 500:
            return {"error": {"code": 400, "message": "the message must have 1 to 500 characters"}}
        return {"result": {"data": {"from": request["user"], "text": text}}}
    for event in request["events"]:  # the hook "events"
        if event["type"] in ("online", "offline"):
            publish("chat:lobby", {"from": "server", "text": f"{event['user']} is {event['type']}"})
    return {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.reply(200, PAGE.read_bytes(), "text/html")

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        login = SimpleCookie(self.headers.get("Cookie")).get("login")
        user = logins.get(login.value) if login else None
        if self.path == "/ask" and user:
            self.reply(204, b"")
            return stream_answer(user)
        if self.path == "/send":
            return self.reply(204 if user and send_private(user, body.decode()) else 400, b"")
        if self.path == "/login":
            cookie, name = secrets.token_urlsafe(), parse_qs(body.decode()).get("name", [""])[0]
            if not re.fullmatch(r"\w{1,30}", name):
                return self.reply(400, b"")
            logins[cookie] = name
            return self.reply(303, b"", location="/", set_cookie=f"login={cookie}; HttpOnly; SameSite=Lax")
        if not self.has_valid_signature(body):
            return self.reply(403, b"")
        response = handle_hook(self.path.removeprefix("/hooks/"), json.loads(body), user)
        self.reply(200, json.dumps(response).encode(), "application/json")

    def has_valid_signature(self, body: bytes) -> bool:
        fields = dict(part.split("=") for part in self.headers.get("X-Orbweb-Signature", "t=0,v1=").split(","))
        expected = hmac.new(SECRET.encode(), fields["t"].encode() + b"." + body, hashlib.sha256).hexdigest()
        return hmac.compare_digest(fields["v1"], expected) and abs(time.time() - int(fields["t"])) < 60

    def reply(self, status: int, body: bytes, mime_type: str = "text/plain", **headers: str) -> None:
        self.send_response(status)
        for name, value in {"content_type": mime_type, "content_length": str(len(body)), **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", 3000), Handler).serve_forever()
