"""What a client can have its hub do: keys, proposals, the registry of clusters, members and events.

Each call is a request for one of the services that every node has (`wire/services.py`). Calls that change nothing go on
at the next hub if the first one fails. If another call loses its hub, its error is not definite.
"""

from abc import abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import get_args

import anyio
import msgspec

from mpreg_client.arguments import check_choice, check_timeout, explains_wrong_calls
from mpreg_client.catalog_reader import Browsing
from mpreg_client.cluster_checks import check_cluster, place
from mpreg_client.registrations import Registered
from mpreg_client.runtime.background import start_alone
from mpreg_client.state import KeyValueBase
from mpreg_client.typed import typed_entry
from mpreg_client.watch import WAIT_S, Events
from mpreg_client.wire import services as calls
from mpreg_client.wire.catalog import SERVICES_LISTED, CatalogCall, fetch
from mpreg_core.api.catalog import Catalog, InstanceStatus
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.members import MemberSeen
from mpreg_core.api.messages import Body, Json, Reply, T, TypeForm, Value
from mpreg_core.api.state import (
    ANYTHING,
    DEFAULT_SCOPE,
    Consistency,
    Decision,
    PolicyName,
    Scope,
    StateEntry,
    ended,
)
from mpreg_core.errors import InvalidInputError, NotFoundError, WrongVersionError
from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX

SPARE_S = 1.0
"""How much longer a client waits than its hub has: then the error is the hub's own, which says more."""

ANSWER_S = 5.0
"""How long an answer may take after the time that a question waits for news."""

_CHOICES = {"scope": get_args(Scope), "consistency": get_args(Consistency)}


class HubCalls(Browsing):
    """The part of a client that asks its hub."""

    _registered: Registered

    @property
    @abstractmethod
    def hub(self) -> str | None:
        """The hub it is connected to."""

    @property
    @abstractmethod
    def _default_scope(self) -> Scope:
        """The default scope of the client's first hub."""

    @abstractmethod
    async def request(self, service: str, payload: Body, *, timeout: float = 5.0, idempotent: bool = False) -> Reply:
        """Ask a service."""

    async def _ask(
        self, service: str, call: msgspec.Struct, kind: type[T], timeout: float = 5.0, *, idempotent: bool = False
    ) -> T:
        check_timeout(timeout)
        if getattr(call, "scope", None) is DEFAULT_SCOPE:
            call.scope = self._default_scope  # type: ignore[attr-defined]
        longest = min(timeout + SPARE_S, REQUEST_TIMEOUT_S_MAX)
        reply = await self.request(service, _checked(call), timeout=longest, idempotent=idempotent)
        answer: T = msgspec.convert(reply.payload, kind)
        return answer

    @property
    def state(self) -> "HubKeys":
        """The replicated keys, as the hub knows them."""
        return HubKeys(self)

    async def propose(self, key: str, value: Value, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 10.0) -> Decision:
        """Have the pool of a scope decide on a value. The answer's `status` is `committed` or `rejected`.

        Raises `NoQuorumError` if too few voters answer in time.
        """
        value = calls.to_json(value, from_program=True)
        call = calls.ProposeCall(key, value, scope, timeout)
        return ended(await self._ask(calls.PROPOSE, call, Decision, timeout))

    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        """The places that serve a service, in the order in which requests try them; with `near`, from that place."""
        call = calls.DiscoverCall(service, near, limit)
        return await self._ask(calls.DISCOVER, call, list[Candidate], idempotent=True)

    async def catalog(
        self,
        name: str = "",
        *,
        tags: Sequence[str] = (),
        region: str = "",
        status: InstanceStatus | None = None,
        after: str = "",
        limit: int = SERVICES_LISTED,
    ) -> Catalog:
        async def ask(service: str, call: msgspec.Struct) -> object:
            return (await self.request(service, _checked(call), timeout=ANSWER_S + SPARE_S, idempotent=True)).payload

        call = CatalogCall(name, (tags,) if isinstance(tags, str) else tuple(tags), region, status, after, limit)
        try:
            return await fetch(ask, calls.CATALOG, call, Catalog)
        except NotFoundError as error:
            if repr(calls.CATALOG) in error.message and name != calls.CATALOG:
                raise WrongVersionError("the hub has no catalog yet: update it", where=error.where) from None
            error.definite = True
            raise

    async def register(self, cluster: Cluster) -> Cluster:
        """Register an application that takes requests over HTTP, or change it. Raises `InvalidInputError`.

        If the hub dies, another hub of its region takes the application over. If none does, the client registers it
        at its next hub. If the call is cancelled, an application that this client had not registered yet is removed.
        """
        check_cluster(cluster)
        registered, call = self._registered, calls.ClustersCall("register", cluster)
        registered.under_way.append(cluster.id)
        try:
            kept = await self._ask(calls.CLUSTERS, call, Cluster, idempotent=True)
        except anyio.get_cancelled_exc_class():
            if self.hub is not None:  # else no hub has heard of it
                start_alone(partial(self._undo_register, cluster))
            raise
        finally:
            registered.under_way.remove(cluster.id)
        registered.clusters[cluster.id] = cluster
        return kept

    async def deregister(self, cluster: str) -> None:
        """Remove a registered cluster. Raises `NotFoundError`."""
        self._registered.clusters.pop(cluster, None)
        try:
            await self._remove(cluster)
        except anyio.get_cancelled_exc_class():
            start_alone(partial(self._remove_unwanted, cluster))
            raise

    async def _remove(self, cluster: str) -> None:
        await self._ask(calls.CLUSTERS, calls.ClustersCall("deregister", id=cluster), type(None))

    async def _undo_register(self, cluster: Cluster) -> None:
        """The hub may have refused the call, because another application has this id. That one stays."""
        if cluster.id not in self._registered.clusters:
            call = calls.ClustersCall("heartbeat", id=cluster.id)
            if place(await self._ask(calls.CLUSTERS, call, Cluster, idempotent=True)) == place(cluster):
                await self._remove_unwanted(cluster.id)

    async def _remove_unwanted(self, cluster: str) -> None:
        """Remove a cluster after a call was cancelled, unless the program has registered it, or does so now."""
        if cluster not in self._registered.clusters and cluster not in self._registered.under_way:
            await self._remove(cluster)

    async def heartbeat(self, cluster: str, *, load: float | None = None, status: str | None = None) -> Cluster:
        """Say that a registered cluster is alive. If the hub does not know it, the client registers it there.

        Raises `NotFoundError` if another program registered it.
        """
        call = calls.ClustersCall("heartbeat", id=cluster, load=load, status=status)
        try:
            return await self._ask(calls.CLUSTERS, call, Cluster, idempotent=True)
        except NotFoundError:
            if cluster not in self._registered.clusters:
                raise
        await self.register(self._registered.clusters[cluster])
        return await self._ask(calls.CLUSTERS, call, Cluster, idempotent=True)

    async def members(self) -> Sequence[MemberSeen]:
        """The members of the pools of the hub, by pool and id."""
        found: list[MemberSeen] = []
        call = calls.MembersCall()
        while more := await self._ask(calls.MEMBERS, call, list[MemberSeen], idempotent=True):
            found += more
            call.after = more[-1].pool, more[-1].id
        return found

    @asynccontextmanager
    async def events(self) -> AsyncIterator[Events]:
        """What happens at the hub from now on. If the hub fails, those of the next hub follow."""
        begun = await self._happened(calls.EventsCall())
        yield Events(self._happened, calls.EventsCall(begun.last, begun.at, WAIT_S))

    async def _happened(self, call: calls.EventsCall) -> calls.EventsAnswer:
        return await self._ask(calls.EVENTS, call, calls.EventsAnswer, call.wait + ANSWER_S, idempotent=True)


def _checked(call: msgspec.Struct) -> Json:
    """A call as JSON. Raises `InvalidInputError` for an argument that is wrong, before anything is sent."""
    for name, known in _CHOICES.items():
        given = getattr(call, name, None)
        if given is not None:
            check_choice(name, given, known)
    made = calls.to_json(call)
    try:
        msgspec.convert(made, type(call))
    except msgspec.ValidationError as error:
        raise InvalidInputError(str(error)) from None
    return made


@explains_wrong_calls
class HubKeys(KeyValueBase):
    """The replicated keys, by way of a client. The docstrings are those of `KeysApi`."""

    def __init__(self, client: HubCalls) -> None:
        self._client = client
        self._ask = client._ask

    @property
    def default_scope(self) -> Scope:
        return self._client._default_scope

    async def put(
        self,
        key: str,
        value: Value,
        *,
        scope: Scope = DEFAULT_SCOPE,
        policy: PolicyName | None = None,
        if_version: str | None = None,
        if_absent: bool = False,
        consistency: Consistency = "eventual",
        timeout: float = 5.0,
        ttl: float | None = None,
        ephemeral: bool = False,
    ) -> StateEntry:
        value = calls.to_json(value, from_program=True)
        call = calls.PutCall(key, value, scope, policy, if_version, if_absent, consistency, timeout, ttl, ephemeral)
        return await self._ask(calls.PUT, call, StateEntry, timeout)

    async def take(self, key: str, value: Json, *, ttl: float, wait: float, scope: Scope = DEFAULT_SCOPE) -> StateEntry:
        call = calls.TakeCall(key, value, ttl, wait, scope)
        return await self._ask(calls.TAKE, call, StateEntry, wait + ANSWER_S, idempotent=True)

    async def find(self, key: str, scope: Scope, consistency: Consistency, timeout: float) -> StateEntry:
        call = calls.GetCall(key, scope, consistency, timeout)
        return await self._ask(calls.GET, call, StateEntry, timeout, idempotent=True)

    async def delete(
        self,
        key: str,
        *,
        scope: Scope = DEFAULT_SCOPE,
        if_version: str | None = None,
        consistency: Consistency = "eventual",
    ) -> int:
        return await self._ask(calls.DELETE, calls.DeleteCall(key, scope, if_version, consistency), int)

    async def list(
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> Sequence[StateEntry[T]]:
        """The entries whose keys begin with `prefix`, by key and scope.

        Raises `InvalidInputError` if a value is not of the type `kind`.
        """
        found: list[StateEntry] = []
        call = calls.ListCall(prefix, scope)
        while more := await self._ask(calls.LIST, call, list[StateEntry], idempotent=True):
            found += more
            call.after = more[-1].key, more[-1].scope
        return [typed_entry(entry, kind) for entry in found]

    async def renew(self, key: str, index: int, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 3.0) -> None:
        call = calls.RenewCall(key, index, scope, timeout)
        await self._ask(calls.RENEW, call, type(None), timeout, idempotent=True)

    async def look(self, call: calls.WatchCall) -> calls.WatchAnswer:
        return await self._ask(calls.WATCH, call, calls.WatchAnswer, call.wait + ANSWER_S, idempotent=True)
