"""The reports of a role that is not enforced say which grants its program needs."""

from mpreg_core import Identity
from mpreg_node.access.authorization import Authorization
from mpreg_node.access.enforcement import Access
from mpreg_node.access.grants import Grants


def test_a_report_tells_an_item_of_a_list_from_a_call_that_would_fail():
    roles, reports = Authorization({"blog": Grants({}, is_enforced=False)}, {}), []
    access = Access(Identity("blog-1", "none", claimed=("blog",)), "http", "", lambda: roles, reports.append)
    access.require("read", "blog/title")
    assert access.may("read", "pay/limit")
    assert [it.what for it in reports] == ["reading 'blog/title'", "reading 'pay/limit' as part of a result"]
