"""The chat backend. It needs only Python: python3 chat.py"""

import hashlib
import hmac
import json
import os
import pathlib
import secrets
import time
import urllib.request
from http.cookies import SimpleCookie
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

PAGE = pathlib.Path(__file__).with_name("chat.html")
SECRET = pathlib.Path("secret").read_text().strip()
NODE = os.environ.get("NODE", "http://localhost:8000")
sessions: dict[str, str] = {}  # user names by session cookie


def publish(data: dict) -> None:
    """Publishes to all subscribers of the lobby through the server API."""
    body = json.dumps({"channel": "chat:lobby", "data": data}).encode()
    headers = {"X-API-Key": SECRET, "Content-Type": "application/json"}
    urllib.request.urlopen(urllib.request.Request(f"{NODE}/api/publish", body, headers)).close()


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
            publish({"from": "server", "text": f"{event['user']} is {event['type']}"})
    return {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.reply(200, PAGE.read_bytes(), "text/html")

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/login":
            cookie = secrets.token_urlsafe()
            sessions[cookie] = parse_qs(body.decode())["name"][0]
            return self.reply(303, b"", location="/", set_cookie=f"login={cookie}; HttpOnly; SameSite=Lax")
        if not self.has_valid_signature(body):
            return self.reply(403, b"")
        login = SimpleCookie(self.headers.get("Cookie")).get("login")
        user = sessions.get(login.value) if login else None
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


ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("PORT", "3000"))), Handler).serve_forever()
