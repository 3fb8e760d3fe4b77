"""Every bound of the system. A full queue refuses or drops and counts; nothing here grows without end."""

from mpreg_core.units import MIB, NS_PER_S

# frames
DATAGRAM_BYTES_MAX = 1200  # one frame in a datagram: under every path MTU of the internet
SEAL_BYTES_MAX = 40  # what a seal adds to a datagram

# names and records
SUBSCRIPTIONS_MAX = 100_000  # at one node
INTEREST_PATTERNS_MAX = 64  # that a node's record names; more go into a filter
INTEREST_GROUPS_MAX = 256  # queue groups in a node's record; `doctor` says if an older node needs more
RECEIVER_ANSWERS_MAX = 1_024  # topics whose receivers a leaf remembers; for others it asks its hub again
RECEIVER_LEASES_MAX = 4_096  # such answers that a hub keeps up to date; others hold for one moment
WORD_CHARACTERS_MAX = 64  # the name of a protocol, or a version, in a member's record
LEASE_S_MIN = 1.0  # the shortest life of a key with a `ttl`: gossip takes that long to spread it
LEASE_S_MAX = 30 * 86_400.0  # the longest life of a key with a `ttl`

# a node
POOLS_MAX = 4
WIRING_ROUNDS_MAX = 16  # rounds of Emit between sibling machines in one step
EVENTS_PER_STEP_MAX = 10_000
REPEATS_MAX = 1_000  # kinds of errors and drops whose repeats are told apart
REPEATS_TOLD_NS = NS_PER_S  # an error or a drop that repeats is told once in this time; the counters have them all

# membership
MEMBERS_PER_POOL_MAX = 5_000  # for how many members a machine keeps data
WAYS_MAX = 80_000  # endpoints of which a node with several transports remembers the way: four of each member
MEMBERS_TOLD_MAX = 1_000  # in a pool: of whom one connection told, and who never sent anything to this node
UNHEARD_BYTES_MAX = 10 * MIB  # for records of one topic in a pool, of nodes that were never heard
UNHEARD_HUBS_BYTES_MAX = 48 * MIB  # the same for hubs of other pools, which this node cannot hear
WELCOME_MEMBERS_MAX = 2_000  # member records in one Welcome; anti-entropy brings the rest
INCARNATION_STEP_MAX = 1 << 20  # a detector believes no larger jump; a record may always jump so far
INCARNATION_MAX = 1 << 62  # no record may hold more; the clock keeps all members far below it
CLOCK_AHEAD_MS_MAX = 24 * 3600 * 1000  # the subscribers of a node whose clock is further ahead are not heard of
POOL_KEYS_MAX = 4  # that seal a pool's datagrams, while those who have different ones tell each other
REAP_AFTER_NS = 24 * 3600 * NS_PER_S  # failed and left members are forgotten after this
OVERCOMMIT_MAX = 2  # times its configured limit: the children of a hub, with the orphans of other hubs
SIBLING_HUBS_MAX = 16  # other hubs that a hub names to a node that asks for a place
FAILED_REMEMBERED_MAX = 1_000  # members that failed, which a node keeps over a restart
HUBS_REMEMBERED_MAX = 64  # that a node keeps for the day on which its own hub is gone, also over a restart
SUMMARY_IDS_MAX = 2_000  # node and cluster ids in one hub's summary
SUMMARY_SERVICES_MAX = 4_096
SUMMARY_REGIONS_MAX = 8  # of one service; a regional hub has clusters of other regions only after failovers

# replicated tables; a subscriber refuses what is over a bound, and `doctor` names the writer whose table lags
TABLE_BYTES_MAX = 64 * MIB  # the copy of one member's table
TABLES_BYTES_MAX = 256 * MIB  # all copies of one topic in one pool

# requests
REQUESTS_PENDING_MAX = 10_000
WATCHES_WAITING_MAX = REQUESTS_PENDING_MAX // 2  # of these, requests that wait for changes and events
REQUESTS_BYTES_MAX = 32 * MIB  # of their payloads, without those of the node's own program
DEDUPE_IDS_MAX = 65_536  # answers that a node remembers for requests that come again
DEDUPE_BYTES_MAX = 64 * MIB  # what they take

# clients
CLIENTS_MAX = 4_096
CLIENT_SUBSCRIPTIONS_MAX = 1_024  # of one client

# gossip and state
CUSTODY_MESSAGES_MAX = 10_000  # that are to arrive at least once and were not taken on by the next node
CUSTODY_BYTES_MAX = 32 * MIB
UNCLAIMED_MESSAGES_MAX = 256  # that are held until somebody subscribes
CUSTODY_S_MAX = 600  # then one is given up
RECENT_MESSAGES_MAX = 4_096  # that a hub remembers for subscribers on their way to it
RECENT_BYTES_MAX = 4 * MIB
SEEN_ITEMS_MAX = 65_536  # ids that a duplicate filter remembers
PROPOSALS_MAX = 1_000  # open proposals at one member
QUESTIONS_MAX = 4 * PROPOSALS_MAX  # that wait for the companion of one engine

# driver
OUTBOX_PEERS_MAX = 20_000
JOURNAL_SEGMENT_BYTES = 16 * MIB
JOURNAL_AHEAD_BYTES = 16_384  # of room on the disk that a journal takes for its next records
JOURNAL_WAITING_BYTES_MAX = 64 * MIB  # waiting for the disk, of each journal
