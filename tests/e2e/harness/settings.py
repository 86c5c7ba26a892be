"""The configuration of all test nodes, and matching tokens."""

import time

import jwt

API_KEY = "k-e2e-7f3a9c52d1"
TOKEN_SECRET = "t-e2e-0123456789abcdef0123456789abcdef"
# For nodes whose clients don't respond to pings: by default, a node disconnects them after 33 s.
RARE_PINGS = ("--set", "client.ping_interval=10m")

CONFIG = """
{more}
[api]
keys = ["{api_key}"]

[token]
hmac_secret = "{token_secret}"

[inbox]
history_size = 100
history_ttl = "2m"

[channels]
allow_subscribe = true
allow_publish = true

[namespaces.chat]
history_size = 100
history_ttl = "5m"
recovery = true
presence = true
join_leave = true
allow_subscribe = true
allow_publish = true
allow_presence = true
allow_history = true

[namespaces.long]
history_size = 20000
history_ttl = "5m"
recovery = true
allow_subscribe = true
allow_publish = true
allow_history = true

[namespaces.short]
history_size = 3
history_ttl = "5m"
recovery = true
allow_subscribe = true
allow_publish = true
allow_history = true

[namespaces.readonly]
allow_subscribe = true

[namespaces.closed]
"""


def config(more=""):
    """The configuration file of a node; `more` are top-level keys."""
    return CONFIG.format(api_key=API_KEY, token_secret=TOKEN_SECRET, more=more)


def token(user, ttl=3600.0, secret=TOKEN_SECRET, **claims):
    """A connection token for `user` that expires in `ttl` seconds."""
    now = time.time()
    return jwt.encode({"sub": user, "exp": int(now + ttl), **claims}, secret, algorithm="HS256")
