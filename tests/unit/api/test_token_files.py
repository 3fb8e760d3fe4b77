"""The health of a node says whether it understands its list of revoked tokens."""

import pytest
from real_nodes import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def test_a_line_that_is_not_understood_fails_health_until_it_is_corrected(node, tmp_path):
    file = tmp_path / "revoked"
    file.write_text("sub a\n")
    security = {"authentication": {"secret_key": "s" * 32, "revoked_file": str(file)}}
    async with node("g", "global", "us", security=security) as g:
        assert g.health().checks["tokens"].status == "healthy"
        file.write_text("sub a\nbilling\n")
        await until(lambda: g.health().checks["tokens"].status == "degraded")
        assert g.health().status != "healthy"
        assert f"line 2 of {file}" in g.health().checks["tokens"].details["reasons"][0]
        file.write_text("sub a\nsub billing\n")
        await until(lambda: g.health().checks["tokens"].status == "healthy")
