"""A subscription at this node for a caller that may receive only some topics of its pattern."""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from typing import cast

from mpreg_core.api.messages import Message
from mpreg_core.api.node import NodeApi
from mpreg_node.access.enforcement import Access
from mpreg_node.api.running_node import RunningNode


class GrantedSubscription:
    """Subscribes to the granted parts only, so that the caller is no receiver of others' at-least-once messages.

    All parts share one feed, which keeps the order and has no duplicates. It also gets what other subscribers of this
    node have asked for, so its reader must check each topic.
    """

    def __init__(self, node: NodeApi, access: Access, pattern: str) -> None:
        self._node = cast("RunningNode", node)
        self._access = access
        self._pattern = pattern
        self._tokens: dict[str, int] = {}  # by part
        self._is_open = False

    @asynccontextmanager
    async def open(self) -> AsyncIterator[AsyncIterator[Message]]:
        """As `NodeApi.subscribe`."""
        feed, self._is_open = self._node.subscriptions.add(self._pattern), True
        try:
            self.refresh()
            yield feed
        finally:
            self._is_open = False
            self._node.subscriptions.remove(self._pattern, "", feed)
            self._subscribe(())

    def refresh(self) -> None:
        """Follow a change of the caller's grants."""
        if self._is_open:
            self._subscribe(self._access.topics(self._pattern))

    def _subscribe(self, parts: Collection[str]) -> None:
        with self._node.step() as core:
            for part in parts:
                if part not in self._tokens:
                    self._tokens[part] = core.messages.subscribe(part, "", acknowledges=True)
            for part in [it for it in self._tokens if it not in parts]:
                core.messages.unsubscribe(self._tokens.pop(part))
