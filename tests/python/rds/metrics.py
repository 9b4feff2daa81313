"""The metrics that the alert rules and the dashboard name, against those that a running cluster serves."""

import json
import re
from http.client import HTTPConnection
from pathlib import Path

from harness import Region, until

MONITORING = Path(__file__).parents[3] / "deploy/monitoring"
# A local cluster has no host service, etcd or HTTPS.
ELSEWHERE = ("sixfold_host_", "sixfold_tls_etcd_", "sixfold_tls_https_")


def served(directory: Path) -> set[str]:
    names: set[str] = set()
    for file in [directory / "dev.json", *directory.glob("regions/*/dev.json")]:
        saved = json.loads(file.read_text())
        listening = [address for name, address in saved["http"].items() if name != "agent"]
        for address in [saved["addresses"]["control"], *listening]:
            connection = HTTPConnection(address, timeout=30)
            try:
                connection.request("GET", "/metrics")
                names |= set(re.findall(r"^sixfold_\w+", connection.getresponse().read().decode(), re.M))
            except OSError:
                continue  # a process that is not part of this region
    return names


def every_monitored_metric_is_served(region: Region) -> None:
    text = "".join((MONITORING / name).read_text() for name in ["alerts.yml", "dashboard.json"])
    missing = {name for name in re.findall(r"sixfold_\w+", text) if not name.startswith(ELSEWHERE)}
    region.sixfold("volume", "limit", "main", "10GB")
    region.sixfold("cluster", "modify", "main", "--pooler", "on")

    def are_served() -> bool:
        missing.difference_update(served(Path(region.directory)))
        return not missing

    try:
        until("all are served", are_served)
    except AssertionError:
        raise AssertionError(f"no process serves {sorted(missing)}") from None
