"""What the node sends for the dashboard. `test_dashboard_in_a_browser.py` looks at the page itself."""

import re

import pytest

from mpreg_admin_http.dashboard import assets

OWN = sorted(name for name in assets() if not name.startswith("vendor/"))
VENDORED = sorted({name.split("/")[1] for name in assets() if name.startswith("vendor/")})


def test_the_page_comes_with_a_policy_that_lets_it_load_only_files_of_the_node(client):
    answer = client.get("/")
    assert answer.headers["content-type"] == "text/html; charset=utf-8"
    policy = dict(rule.split(" ", 1) for rule in answer.headers["content-security-policy"].split("; "))
    assert policy.pop("default-src") == "'none'"
    assert policy.pop("require-trusted-types-for") == "'script'"
    assert set(policy.values()) <= {"'self'", "'none'"}


def test_the_page_holds_no_data(node, client):
    assert client.get("/").content == assets()["index.html"].content


@pytest.mark.parametrize(
    ("file", "media_type"),
    [
        ("main.js", "text/javascript; charset=utf-8"),
        ("style.css", "text/css; charset=utf-8"),
        ("icon.svg", "image/svg+xml"),
    ],
)
def test_each_file_has_its_type(client, file, media_type):
    answer = client.get(f"/ui/{file}")
    assert (answer.status_code, answer.headers["content-type"]) == (200, media_type)
    assert answer.headers["x-content-type-options"] == "nosniff"


@pytest.mark.slow
def test_a_browser_gets_a_file_again_only_if_it_has_changed(client):
    first = client.get("/ui/main.js")
    again = client.get("/ui/main.js", headers={"if-none-match": first.headers["etag"]})
    assert (again.status_code, again.content) == (304, b"")
    assert client.get("/ui/main.js", headers={"if-none-match": '"old"'}).content == first.content


@pytest.mark.parametrize("path", ["no.js", "../dashboard.py", "%2e%2e/dashboard.py", "/etc/passwd", ""])
def test_no_other_file_can_be_read(client, path):
    assert client.get(f"/ui/{path}").status_code == 404


@pytest.mark.parametrize("file", OWN)
def test_our_files_name_no_outside_address_and_make_no_html(file):
    text = assets()[file].content.decode()
    addresses = re.findall(r"(?<!// )(?:https?:)?//[\w-]+\.[^\s\"')]+", re.sub(r"^//.*|^ \*.*", "", text, flags=re.M))
    assert [address for address in addresses if address != "http://www.w3.org/2000/svg"] == []
    assert not re.search(r"innerHTML|outerHTML|insertAdjacent|document\.write|\beval\b", text)


@pytest.mark.parametrize("file", OWN)
def test_all_files_that_a_file_names_are_there(file):
    text = assets()[file].content.decode()
    for name in re.findall(r"(?:from \"\./|(?:src|href)=\"ui/|\"ui/)([^\"]+)\"", text):
        assert name in assets()


@pytest.mark.parametrize("package", VENDORED)
def test_every_vendored_package_has_its_version_and_its_licence(package):
    assert re.fullmatch(r"[a-z0-9-]+-\d+\.\d+\.\d+", package)
    assert f"vendor/{package}/LICENSE" in assets()
