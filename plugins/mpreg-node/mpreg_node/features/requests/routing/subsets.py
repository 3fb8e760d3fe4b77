"""The instances that a request selects: by its tags, and by the share of a split that it belongs to."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_client.wire.selectors import Selector, Tags
from mpreg_core.limits import SPLIT_SHARES_MAX
from mpreg_node.wire.directory_rows import IDENTITY, Dimensions, Labels


class Subset(Struct, frozen=True, array_like=True, gc=False):
    """The instances that have all `tags`, except for those that have all of an entry of `without`."""

    tags: Tags = ()
    without: Annotated[tuple[Tags, ...], Meta(max_length=SPLIT_SHARES_MAX)] = ()

    @property
    def names(self) -> set[str]:
        return {name for tags in (self.tags, *self.without) for name, _ in tags}

    def has(self, labels: Labels) -> bool:
        known = set(labels)
        return known.issuperset(self.tags) and not any(map(known.issuperset, self.without))


EVERY_INSTANCE = Subset()


class Selection(Selector, frozen=True, array_like=True, gc=False):
    """A caller's selector, and what nodes add to it.

    - `subset`: the share of a split. The first node draws it. Unlike `tags`, it is only a preference.
    - `is_returned`: the hub has found that the instance is at the node from which the request came.
    """

    subset: Subset | None = None
    is_returned: bool = False

    @staticmethod
    def of(selector: Selector) -> Selection:
        return Selection(selector.tags, selector.key)

    @property
    def asked(self) -> Dimensions:
        """The dimensions of the caller's own tags and key."""
        names = tuple(name for name, _ in self.tags)
        return (IDENTITY, *names) if self.key else names

    @property
    def dimensions(self) -> Dimensions:
        return tuple(sorted({*self.asked, *(self.subset or EVERY_INSTANCE).names}))

    @property
    def kind(self) -> Selection:
        """The same for all keys, which share one plan."""
        return Selection(self.tags, 1, self.subset, self.is_returned) if self.key else self

    def has(self, labels: Labels) -> bool:
        return Subset(self.tags).has(labels) and (self.subset is None or self.subset.has(labels))
