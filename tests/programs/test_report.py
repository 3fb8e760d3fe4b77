# test_report.py
import report

from mpreg.sync import Client


def test_the_report_is_kept(mpreg_hub: str) -> None:
    with Client(mpreg_hub) as client:
        client.serve("billing.total", lambda request: {"total": 3})
        report.main(mpreg_hub)
        assert client.state.get("reports/last").value == {"total": 3}
