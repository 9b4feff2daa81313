"""Checks deploy/monitoring against the docs. Usage: monitoring.py PROMTOOL"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def read(name: str) -> str:
    return (ROOT / name).read_text()


def documented_metrics() -> set[str]:
    """The names in the tables of docs/reference/metrics.md, with the series of each histogram."""
    names = set()
    for cell, kind in re.findall(r"^\| (.+?) \| (counter|gauge|histogram)\b", read("docs/reference/metrics.md"), re.M):
        suffixes = ["_bucket", "_sum", "_count"] if kind == "histogram" else [""]
        names |= {name + suffix for name in re.findall(r"sixfold_\w+", cell) for suffix in suffixes}
    return names


def main(promtool: str) -> list[str]:
    rules, dashboard = read("deploy/monitoring/alerts.yml"), read("deploy/monitoring/dashboard.json")
    unknown = set(re.findall(r"sixfold_\w+", rules + dashboard)) - documented_metrics()
    complaints = [f"{name} is not in docs/reference/metrics.md" for name in sorted(unknown)]

    alerts = set(re.findall(r"alert: (\w+)", rules))
    for name, pattern in [
        ("deploy/monitoring/alerts-test.yml", r"alertname: (\w+)"),
        ("docs/operate/monitoring.md", r"\| `(Sixfold\w+)`"),
    ]:
        different = alerts ^ set(re.findall(pattern, read(name)))
        complaints += [f"{alert} is in only one of alerts.yml and {name}" for alert in sorted(different)]

    # promtool parses the dashboard's queries as recording rules. JSON is YAML.
    queries = [target["expr"] for panel in json.loads(dashboard)["panels"] for target in panel.get("targets", [])]
    records = [
        {"record": f"query:{index}", "expr": query.replace("$__rate_interval", "1m")}
        for index, query in enumerate(queries)
    ]
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"groups": [{"name": "dashboard", "rules": records}]}, file)
        file.flush()
        checked = subprocess.run([promtool, "check", "rules", file.name], capture_output=True, text=True)
    if checked.returncode != 0:
        complaints.append(f"dashboard.json: {checked.stderr}")
    return complaints


if __name__ == "__main__":
    sys.exit("\n".join(main(sys.argv[1])) or 0)
