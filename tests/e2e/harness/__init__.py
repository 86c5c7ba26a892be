"""The harness of the end-to-end tests, which use real processes: nodes, clusters, clients and TCP relays."""

from .clients import SDKS, SdkError, connect, start_client
from .cluster import FAILURE_DETECTION_S, Cluster, cluster
from .events import Events
from .load import Load
from .node import Node
from .raw import Raw
from .reads import Reads
from .relay import TcpRelay
from .server_api import api, call
from .settings import API_KEY, RARE_PINGS, token
from .timing import assert_timing, time_limit
from .waiting import DEADLINE_S, ProcessExited, eventually

__all__ = [
    "API_KEY",
    "DEADLINE_S",
    "FAILURE_DETECTION_S",
    "RARE_PINGS",
    "SDKS",
    "Cluster",
    "Events",
    "Load",
    "Node",
    "ProcessExited",
    "Raw",
    "Reads",
    "SdkError",
    "TcpRelay",
    "api",
    "assert_timing",
    "call",
    "cluster",
    "connect",
    "eventually",
    "start_client",
    "time_limit",
    "token",
]
