"""What programs do during a run. Each workload checks the row of `docs/guarantees.md` that is about it."""

from swarm.workloads.barriers import Barriers
from swarm.workloads.bindings import Bindings
from swarm.workloads.bulk import Bulk
from swarm.workloads.claims import Claims
from swarm.workloads.gateway import Gateway
from swarm.workloads.grants import LostGrants
from swarm.workloads.groups import Groups
from swarm.workloads.handlers import Handlers
from swarm.workloads.interfaces import Interfaces
from swarm.workloads.keys import Counters, ExpiringKeys, LargeWrites, OwnWrites, Registers, Watches, WriteBursts
from swarm.workloads.locks import Locks, Semaphores
from swarm.workloads.messages import Messages
from swarm.workloads.names import Names
from swarm.workloads.queues import OperatedQueues, Queues
from swarm.workloads.scaling import Scaling
from swarm.workloads.security import SecurityChanges
from swarm.workloads.services import OwnedServices, Registrations, Requests
from swarm.workloads.streams import Streams
from swarm.workloads.teams import Teams
from swarm.workloads.versions import Versions

WORKLOADS = {
    "registers": Registers,
    "own_writes": OwnWrites,
    "counters": Counters,
    "expiring_keys": ExpiringKeys,
    "watches": Watches,
    "locks": Locks,
    "semaphores": Semaphores,
    "queues": Queues,
    "messages": Messages,
    "requests": Requests,
    "registrations": Registrations,
    "owned_services": OwnedServices,
    "teams": Teams,
    "lost_grants": LostGrants,
    "barriers": Barriers,
    "dns": Names,
    "gateway": Gateway,
    "versions": Versions,
    "streams": Streams,
    "operated_queues": OperatedQueues,
    "write_bursts": WriteBursts,
    "large_writes": LargeWrites,
    "scaling": Scaling,
    "bindings": Bindings,
    "interfaces": Interfaces,
    "security": SecurityChanges,
    "handlers": Handlers,
    "bulk": Bulk,
    "groups": Groups,
    "claims": Claims,
}
