"""Every bound of the system. A full queue refuses or drops and counts; nothing here grows without end.

No bound loses anything in silence. The docstring under each one begins with what happens when it is crossed:

- `Refused:` the caller gets an error.
- ``Finding `kind` ``: `mpreg doctor` says so. For the kind `limit_exceeded`, call `NodeState.exceeded` at the drop.
- `Harmless:` and why nothing is lost.
- `No bound:` and what the number is instead.
"""

from mpreg_core.units import MIB, NS_PER_S

# --- bounds that clients and nodes share ---

WIRE_VERSION = 1  # of the envelope of frames
"""No bound: a node or a client with another version cannot connect."""
PROTOCOL_VERSION = 11  # of the messages between nodes, and between them and their clients
"""No bound: it says what a peer understands."""
PROTOCOL_VERSION_MIN = 10  # 0.5.0 has this one
"""No bound: a node or a client with a lower version cannot connect."""

# frames
FRAME_BYTES_MAX = 1024 * 1024  # one frame on a stream, envelope included
"""Finding `limit_exceeded`, at the node that cannot send the frame. Payloads have lower bounds."""
NAME_CHARACTERS_MAX = 256  # of any name or id in a frame; most may be no longer than 63 or 128
"""Refused: `InvalidInputError`."""
ERROR_FIELDS_BYTES_MAX = 64 * 1024
"""Refused: a `ServiceError` with more JSON in its fields reaches the caller as a `HandlerError` that says so."""

ERROR_CHARACTERS_MAX = 4_096  # of a handler's error text, as the caller gets it
"""Harmless: the caller gets the error, without the end of its text."""
HOPS_MAX = 8
"""Refused: the request ends with an error that says so."""
PATH_NODES_MAX = 2 * HOPS_MAX  # that a request or an answer names; a later release may allow more hops
"""No bound that a user can reach: `HOPS_MAX` ends a request first."""

# requests
REQUEST_BYTES_MAX = 512 * 1024  # one request's or reply's payload
"""Refused: `PayloadTooLargeError`."""
HEADERS_MAX = 64  # of one request, reply, message or job
"""Refused: `InvalidInputError`."""
HEADER_BYTES_MAX = 8 * 1024  # of all those headers, as JSON
"""Refused: `InvalidInputError`."""
PREFIXES_MAX = 64  # in the affinity of one request
"""Refused: `InvalidInputError`."""
REQUEST_TIMEOUT_S_MAX = 300.0
"""Refused: `InvalidInputError`."""
HEDGE_S_MIN = 0.001
"""Refused: `InvalidInputError`."""
DRAIN_RETRY_MS = 1_000  # delay before retrying a call that a draining node refused
"""No bound: a hint."""
BODY_BYTES_MAX = 64 * 1024 * 1024  # of one request, sent in parts
"""Refused: `PayloadTooLargeError`."""
STREAM_ITEM_BYTES_MAX = 256 * 1024  # of one item that a handler yields
"""Refused: `PayloadTooLargeError`."""
STREAMS_OPEN_MAX = 256  # of one service at one server, unless it sets a concurrency
"""Refused: `OverloadedError`."""
WINDOW_GROWTH_BYTES_MAX = 32 * 1024 * 1024  # by which the receive windows of one connection's calls grow together
"""Harmless: their senders wait."""
BODIES_OPEN_MAX = 64  # at one server
"""Refused: `OverloadedError`."""

# instances, and the tags of nodes
TAGS_MAX = 16  # of a node, a handler, a request or a split
"""Refused: `InvalidInputError`, or in the node's configuration."""
TAG_BYTES_MAX = 128  # of the name or value of such a tag, and of an instance's zone
"""Refused: `InvalidInputError`, or in the node's configuration."""
LOAD_NAMES_MAX = 16  # numbers that an instance reports
"""Refused: `InvalidInputError`. If a service's instances use more names, other hubs see the most common ones."""
LOAD_VALUE_MAX = 10**18  # magnitude of such a number
"""Refused: `InvalidInputError`."""
RECORD_TAGS_BYTES_MAX = 32 * 1024  # of all handlers at a node of tier `cluster`, with the names of their services
"""Refused: at `serve`."""
SPLIT_SHARES_MAX = 8  # of one service
"""Refused: when the policy is written."""
SELECTED_TAGS_MAX = 32  # names of tags that one hub's requests for a service have used lately
"""Harmless: the next request with the oldest name waits for a round trip between the hubs."""
BREAKDOWN_BYTES_MAX = 512 * 1024  # the instances of one service behind a hub, told apart for tags and keys
"""Finding `limit_exceeded`. Keys then hash by hub, and requests with tags search hub by hub."""
REGISTRATION_BYTES_MAX = 128 * 1024  # the tags and the definitions of checks of one registration, as JSON
"""Refused: at the registration."""
CHECKS_MAX = 256  # of one registration
"""Refused: at the registration."""
CHECK_OUTPUT_BYTES_MAX = 4_096  # of one check; less for a registration with more than 16 checks
"""Harmless: the status counts, and the output ends with a mark."""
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
OUTBOX_PARTS_BYTES_MAX = 64 * 1024 * 1024  # of streams and bodies, waiting for one peer on a multiplexed connection
"""Finding `limit_exceeded`, at a node, and their senders repeat them. At a client, they wait."""
EVENT_QUEUE_MAX = 10_000  # of messages or events, for each listener
"""Finding `limit_exceeded`, at the node or at the hub of the client. The program's log says so, too."""
CLIENT_CALLS_MAX = 1_000  # handlers of one service that run at once in a client, unless it sets a concurrency
"""Refused: the request goes elsewhere, or ends as overloaded."""
CLIENT_SEEN_MAX = 16_384  # messages that a client recognizes when another hub sends them again
"""Harmless: a cache. A copy that comes later than so many others is delivered twice."""

# --- bounds of nodes ---

# frames
DATAGRAM_BYTES_MAX = 1200  # one frame in a datagram: under every path MTU of the internet
"""Harmless: a larger frame goes by stream."""
SEAL_BYTES_MAX = 40  # what a seal adds to a datagram
"""No bound: a size."""

# names and records
SUBSCRIPTIONS_MAX = 100_000  # at one node
"""Finding `limit_exceeded`, because a client that renews its subscriptions waits for no answer. A call is refused."""
INTEREST_PATTERNS_MAX = 64  # that a node's record names
"""Harmless: more go into a filter, which lets some messages pass that nobody wants."""
INTEREST_GROUPS_MAX = 256  # queue groups in a node's record
"""Harmless: a leaf whose record is full sends its table, which has all groups."""
BINDINGS_MAX = 1_024  # of all queues of one pool
"""Refused: `OverloadedError` at `bind`."""
RECEIVER_ANSWERS_MAX = 1_024  # topics whose receivers a leaf remembers
"""Harmless: a cache. For other topics the leaf asks its hub again."""
RECEIVER_LEASES_MAX = 4_096  # such answers that a hub keeps up to date
"""Harmless: other answers get no lease, and the leaf asks again for its next message."""
WORD_CHARACTERS_MAX = 64  # the name of a protocol, or a version, in a member's record
"""Refused: a plugin with a longer name does not load."""
LEASE_S_MIN = 1.0  # the shortest life of a key with a `ttl`: gossip takes that long to spread it
"""Refused: `InvalidInputError` at the write."""
LEASE_S_MAX = 30 * 86_400.0  # the longest life of a key with a `ttl`
"""Refused: `InvalidInputError` at the write."""

# a node
POOLS_MAX = 4
"""No bound that a user can reach: a node is in two pools, and in one more while it moves."""
WIRING_ROUNDS_MAX = 16  # rounds of Emit between sibling machines in one step
"""Finding `limit_exceeded`."""
EVENTS_PER_STEP_MAX = 10_000  # that cause others; beyond one in each round for each that the step began with
"""Finding `limit_exceeded`."""
REPEATS_MAX = 1_000  # kinds of errors and drops that are rate limited separately
"""Harmless: an evicted kind is reported again sooner."""
REPEATS_TOLD_NS = NS_PER_S  # a repeated error or drop is reported once in this time; counters count all
"""No bound: a pace."""

# membership
MEMBERS_PER_POOL_MAX = 5_000  # for how many members a machine keeps data
"""Finding `limit_exceeded`, while a pool is full. A hub also refuses the next node."""
ADDRESSES_PER_NAME_MAX = 64  # resolved addresses of one seed that a node tries to join
"""Harmless: all nodes try the same addresses, and each member reports all the others."""
PATH_TESTS_MAX = 32  # ports of members that a node probes at once
"""Harmless: the others wait for their turn."""
WAYS_MAX = 80_000  # endpoints whose transport a node with several transports caches: four per member
"""Harmless: a cache. The member's transport is looked up again."""
MEMBERS_TOLD_MAX = 1_000  # members of a pool that one connection reported, and that never contacted this node
"""Harmless: this node learns of the others from other members, or when they contact it."""
UNHEARD_BYTES_MAX = 10 * MIB  # for records of one topic in a pool, of nodes that were never heard
"""Finding `limit_exceeded`."""
UNHEARD_HUBS_BYTES_MAX = 48 * MIB  # the same for hubs of other pools, which this node cannot hear
"""Finding `limit_exceeded`."""
WELCOME_MEMBERS_MAX = 2_000  # member records in one Welcome; anti-entropy brings the rest
"""Harmless: the other records come later."""
INCARNATION_STEP_MAX = 1 << 20  # a detector believes no larger jump; a record may always jump so far
"""Harmless: only a false record jumps further."""
INCARNATION_MAX = 1 << 62  # no record may hold more; the clock keeps all members far below it
"""Harmless: only a false record has more."""
CLOCK_AHEAD_MS_MAX = 24 * 3600 * 1000  # a notice dated further after now, and after its node's start, is refused
"""Finding `limit_exceeded`, at the nodes that ignore it."""
POOL_KEYS_MAX = 4  # keys that seal a pool's datagrams, until its members converge on one
"""Harmless: all members keep the highest key, and use that one."""
REAP_AFTER_NS = 24 * 3600 * NS_PER_S  # failed and left members are forgotten after this
"""Harmless: a member that comes back later joins as a new one."""
OVERCOMMIT_MAX = 2  # times its configured limit: the children of a hub, with the orphans of other hubs
"""Refused: the hub says that it is full. `doctor` warns beforehand."""
SIBLING_HUBS_MAX = 16  # alternative hubs that a hub offers to a joining node
"""Harmless: the best are named, and a node hears of the others in its pools."""
FAILED_REMEMBERED_MAX = 1_000  # members that failed, which a node keeps over a restart
"""Harmless: the latest are kept, and the other members of the pool still know all."""
HUBS_REMEMBERED_MAX = 64  # failover hubs that a node remembers, also across restarts
"""Harmless: the best are kept, and those name others."""
SUMMARY_NODES_BYTES_MAX = 130_000  # of the node ids in one hub's summary: 2,000 of the longest, 6,000 usual ones
"""Finding `unlisted_nodes`."""

# services
SERVICES_PER_NODE_MAX = 10_000  # of a node's own handlers and all its clients
"""Refused: at `serve`."""
RECORD_NAMES_BYTES_MAX = 128 * 1024  # of their names at a node of tier `cluster`
"""Refused: at `serve`."""
GUEST_CLUSTERS_MAX = 100_000  # that a hub serves for other hubs
"""Finding `lost_clusters`, if no other hub takes them either."""
LOST_INSTANCES_MAX = 10_000  # services whose last instance a node misses
"""Finding `limit_exceeded`."""

# replicated tables
TABLE_BYTES_MAX = 64 * MIB  # the copy of one member's table
"""Finding `outdated_directory` at the writer: the subscriber refuses the rows."""
TABLES_BYTES_MAX = 256 * MIB  # all copies of one topic in one pool
"""Finding `outdated_directory` at the writer."""

# requests
PRIORITY_MAX = 10  # of a request; the lowest is its negative
"""Refused: `InvalidInputError`."""
REQUESTS_PENDING_MAX = 10_000  # admission control adds bounded reserves, as for leases and probes
"""Refused: `OverloadedError`."""
WATCHES_WAITING_MAX = REQUESTS_PENDING_MAX // 2  # of these, requests that wait for changes and events
"""Refused: `OverloadedError`."""
REQUESTS_BYTES_MAX = 32 * MIB  # of their payloads, without those of the node's own program
"""Refused: `OverloadedError`."""
DEDUPE_IDS_MAX = 65_536  # answers that a node remembers for requests that come again
"""Harmless: a cache. Only an idempotent request comes again after it has run."""
DEDUPE_BYTES_MAX = 64 * MIB  # what they take
"""Harmless: the same cache."""

# shortcuts
SHORTCUTS_MAX = 64  # paths of one hub or client, and hubs that share one flow
"""Harmless: the tree carries the other flows, and `mpreg routes` says why."""
FLOWS_MAX = 4_096  # of one hub or client
"""Harmless: the tree carries the other requests."""
CALL_GROUPS_MAX = 1_000  # combinations of service, caller, instance and outcome that a node counts in 5 s
"""Harmless: the dashboard sums up the other calls as `mpreg.other`."""
RELAYS_MAX = 4  # regional hubs that share the traffic of a region
"""Harmless: further standby hubs only stand by."""

# clients
AUTHENTICATION_THREADS_MAX = 32
"""Harmless: further calls of a plugin's authenticator wait. Checks of open connections have as many threads again."""

AUTHENTICATIONS_WAITING_MAX = 1_024
"""Refused: with so many tokens waiting for a plugin's authenticator, a new one gets `unavailable`."""

CLIENTS_MAX = 4_096
"""Refused: `OverloadedError` at the client, which tries its other hubs."""
CLIENT_SUBSCRIPTIONS_MAX = 1_024  # of one client
"""Refused: `OverloadedError`."""

# gossip and state
CUSTODY_MESSAGES_MAX = 10_000  # at-least-once messages that the next node has not acknowledged
"""Finding `limit_exceeded`, if messages for absent receivers make room. Else the sender is refused, or waits."""
CUSTODY_BYTES_MAX = 32 * MIB
"""Finding `limit_exceeded`, as for the number of messages."""
UNCLAIMED_MESSAGES_MAX = 256  # that are held until somebody subscribes
"""Refused: `NoReceiversError`, without the wait."""
DELAYED_MESSAGES_MAX = 1_024  # whose publishers wait for room
"""Refused: `OverloadedError`, without the wait."""
UNREAD_S_MAX = 60  # for which a subscriber with a full backlog may read nothing
"""Finding `limit_exceeded`. The subscription ends with `OverloadedError`."""
RECENT_MESSAGES_MAX = 4_096  # that a hub remembers for subscribers on their way to it
"""Finding `limit_exceeded`, if such a subscriber comes while some are missing."""
RECENT_BYTES_MAX = 4 * MIB
"""Finding `limit_exceeded`, as for the number of messages."""
SEEN_ITEMS_MAX = 65_536  # ids that a duplicate filter remembers
"""Harmless: a cache. A copy that comes later than so many others is taken once more."""
PROPOSALS_MAX = 1_000  # open proposals at one member
"""Refused: `OverloadedError`."""
PROPOSED_BYTES_MIN = 256 * 1024  # of a node's large writes in flight to one pool, whatever delay they add
"""Harmless: further ones wait, and are refused with `UnavailableError` if their time is up."""
PROPOSED_BYTES_MAX = 16 * MIB  # of these writes, while they add little delay
"""Harmless: further ones wait, and are refused with `UnavailableError` if their time is up."""
QUESTIONS_MAX = 4 * PROPOSALS_MAX  # that wait for the companion of one engine
"""Finding `limit_exceeded`."""

# security
SECURITY_RECORD_BYTES_MAX = 256 * 1024  # revoked tokens and roles may take three quarters of it
"""Refused: `PayloadTooLargeError`."""

# driver
OUTBOX_PEERS_MAX = 20_000
"""Finding `limit_exceeded`."""
JOURNAL_SEGMENT_BYTES = 16 * MIB
"""No bound: the journal goes on in another file."""
JOURNAL_AHEAD_BYTES = 16_384  # of room on the disk that a journal takes for its next records
"""No bound: a size."""
JOURNAL_WAITING_BYTES_MAX = 64 * MIB  # waiting for the disk, of each journal
"""Finding `storage`, until the journal is written anew."""
