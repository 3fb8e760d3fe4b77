"""The bounds that both ends of a connection know. `mpreg_core.limits` has those of nodes.

The docstring under each one says what happens when it is crossed, in the words that `mpreg_core.limits` explains.
"""

WIRE_VERSION = 1
"""No bound: a version."""

# frames
FRAME_BYTES_MAX = 1024 * 1024  # one frame on a stream, envelope included
"""Finding `limit_exceeded`, at the node that cannot send the frame. Payloads have lower bounds."""
NAME_CHARACTERS_MAX = 256  # of any name or id in a frame; most may be no longer than 63 or 128
"""Refused: `InvalidInputError`."""
ERROR_CHARACTERS_MAX = 4_096  # of what a caller is told of a handler's error
"""Harmless: the caller gets the error, without the end of its text."""
HOPS_MAX = 8
"""Refused: the request ends with an error that says so."""
PATH_NODES_MAX = 2 * HOPS_MAX  # that a request or an answer names; a later release may allow more hops
"""No bound that a user can reach: `HOPS_MAX` ends a request first."""

# requests
REQUEST_BYTES_MAX = 512 * 1024  # one request's or reply's payload
"""Refused: `PayloadTooLargeError`."""
REQUEST_TIMEOUT_S_MAX = 300.0
"""Refused: `InvalidInputError`."""
HEDGE_S_MIN = 0.001
"""Refused: `InvalidInputError`."""
DRAIN_RETRY_MS = 1_000  # until what a draining node refused is worth another try
"""No bound: a hint."""
BODY_BYTES_MAX = 64 * 1024 * 1024  # of one request, sent in parts
"""Refused: `PayloadTooLargeError`."""
BODIES_OPEN_MAX = 64  # at one server
"""Refused: `OverloadedError`."""

# clusters, and the tags of nodes
TAGS_MAX = 16
"""Refused: at the registration, or in the node's configuration."""
TAG_BYTES_MAX = 128
"""Refused: at the registration, or in the node's configuration."""
SERVICES_PER_CLUSTER_MAX = 128  # of one application, or of one client
"""Refused: at `register` and `serve`."""
CLUSTER_CAPACITY_MAX = 1e12  # requests at once
"""Refused: at the registration."""
CLUSTER_LOAD_MAX = 1e6  # 1 being full
"""Refused: at the registration, or at the heartbeat."""

# replicated keys
ITEM_BYTES_MAX = 256 * 1024  # one gossip item's payload
"""Finding `limit_exceeded`, if merged values or a node's record exceed it. A larger write is refused."""
KEY_BYTES_MAX = 512  # the key of an item, a state entry or a proposal, with its scope and its domain
"""Refused: `InvalidInputError`."""
STATE_KEY_BYTES_MAX = 400  # the key of a state entry as its user writes it: the rest is for the longest domain
"""Refused: `InvalidInputError`."""
STATE_KEYS_MAX = 1_000_000  # replicated keys at one node
"""Finding `limit_exceeded`, for the writes of other nodes. A write at this node is refused."""
STATE_BYTES_MAX = 256 * 1024 * 1024  # of the names and values of all replicated keys at one node, for new writes
"""Finding `limit_exceeded`, for the writes of other nodes. A write at this node is refused."""
STATE_HISTORY_MAX = 10_000  # changes that a watcher can resume from
"""Refused: `CompactedError` for a watcher that is further behind."""

# messages
MESSAGE_BYTES_MAX = 128 * 1024  # one published message
"""Refused: `PayloadTooLargeError`."""
UNCLAIMED_S_MAX = 2  # then the publisher is told that nobody subscribed
"""Finding `limit_exceeded`, for a message that a cluster node took without its hub. Else `NoReceiversError`."""

# a program that runs a client or a node
OUTBOX_BYTES_MAX = 8 * 1024 * 1024  # waiting for one peer, all lanes
"""Finding `limit_exceeded`, at a node. A client refuses further requests and messages."""
EVENT_QUEUE_MAX = 10_000  # of messages or events, for each listener
"""Finding `limit_exceeded`, at the node or at the hub of the client. The program's log says so, too."""
CLIENT_CALLS_MAX = 1_000  # handlers that run at once in one client
"""Refused: the request goes elsewhere, or ends as overloaded."""
CLIENT_SEEN_MAX = 16_384  # messages that a client recognizes when another hub sends them again
"""Harmless: a cache. A copy that comes later than so many others is delivered twice."""
