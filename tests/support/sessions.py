"""Client sessions with a chosen identity."""

from mpreg_node.access.authorization import BUILT_IN
from mpreg_node.access.enforcement import Access
from mpreg_node.features.clients.access import apply_roles


def become(session, identity):
    session.identity, session.access = identity, Access(identity, "client", "", lambda: BUILT_IN, lambda _: None)
    apply_roles(session)
    return session
