"""Lets each rule of `alerts.yml` fire and end, with promtool and the intervals of `prometheus.yml`."""

import json
import tempfile
import unittest
from collections.abc import Callable, Mapping

import yaml
from machines import DEPLOY, run

SETTINGS = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())
SCRAPE = SETTINGS["scrape_configs"][0]
STEP = int(SCRAPE["scrape_interval"].removesuffix("s"))
HOUR, DAY = 3600, 24 * 3600
# Each fault lasts from the second hour to the third one.
BEGIN, END, LAST = HOUR, 2 * HOUR, 3 * HOUR + 600

# The value of a series at each second.
Series = Callable[[int], float]


def level(usual: float, faulty: float) -> Series:
    return lambda now: faulty if BEGIN <= now < END else usual


def rising(usual: float, faulty: float) -> Series:
    """A counter with these rates."""
    return lambda now: usual * now + (faulty - usual) * (min(max(now, BEGIN), END) - BEGIN)


def slow(histogram: str) -> dict[str, Series]:
    return {f'{histogram}_bucket,le="0.01"': rising(1, 0), f'{histogram}_bucket,le="1.0"': rising(1, 1), f'{histogram}_bucket,le="+Inf"': rising(1, 1)}


def certificate(prefix: str, lifetime: int, left: int) -> dict[str, Series]:
    """It has a third of its lifetime left, and only `left` seconds during the fault."""
    return {f"{prefix}_expiry_seconds": lambda now: now + level(lifetime / 3, left)(now), f"{prefix}_lifetime_seconds": lambda _: lifetime}


def http_certificate(lifetime: int, left: int) -> dict[str, Series]:
    name = "almadia_http_certificate_expiry_seconds"
    return {name: certificate("almadia_http_certificate", lifetime, left)[name], "almadia_http_certificate_needs_renewal": level(0, 1)}


def restarts(period: int) -> dict[str, Series]:
    """One planned restart comes before the fault."""
    return {"process_start_time_seconds": lambda now: min(now, END) // period * period if now >= BEGIN else 3000 * (now >= 3000)}


FAULTS: list[tuple[str, Mapping[str, Series]]] = [
    ("HostIsDown", {"up": level(1, 0)}),
    ("HostKeepsRestarting", restarts(10)),
    ("HostKeepsRestarting", restarts(320)),
    ("HostHasProblems", {"almadia_problems": level(0, 1)}),
    ("WritesAreInDoubt", {'almadia_writes_total,outcome="unknown"': rising(0, 1)}),
    ("LeadersKeepChanging", {"almadia_leader_changes_total": rising(0.001, 0.1), "almadia_groups": level(3, 3)}),
    ("ApplyingFallsBehind", {"almadia_apply_lag_entries": level(100, 20000)}),
    ("EffectsFail", {'almadia_effects_total,outcome="failed"': rising(0, 1)}),
    ("FileWasDamaged", {"almadia_damaged_files_total": lambda now: int(now > BEGIN)}),
    ("CallersAreRefused", {'almadia_http_refusals_total,reason="connections"': rising(0, 1)}),
    ("CertificateExpires", http_certificate(365 * DAY, 6 * DAY)),
    ("CertificateExpires", http_certificate(DAY, HOUR)),
    ("HostCertificateExpires", certificate("almadia_certificate", 365 * DAY, 6 * DAY)),
    ("HostCertificateExpires", certificate("almadia_certificate", DAY, HOUR)),
    ("HostCertificateExpires", certificate("almadia_certificate", DAY, -HOUR)),
    ("IssuerCertificateExpires", certificate("almadia_certificate_issuer", 3650 * DAY, 13 * DAY)),
    ("IssuerCertificateExpires", certificate("almadia_certificate_issuer", 6 * DAY, HOUR)),
    ("DiskFills", {"almadia_disk_free_bytes": level(50, 5), "almadia_disk_size_bytes": level(100, 100)}),
    ("GroupsHaveNoLeader", {"almadia_groups_without_leader": level(0, 1)}),
    ("RequestsFail", {'almadia_http_requests_total,status="503"': rising(0.01, 1)}),
    ("DiskIsSlow", slow("almadia_log_write_seconds")),
    ("PeerIsSlow", slow("almadia_peer_round_trip_seconds")),
]


class Alerts(unittest.TestCase):
    def test_each_alert_fires_only_during_its_fault(self) -> None:
        rules = yaml.safe_load((DEPLOY / "alerts.yml").read_text())["groups"][0]["rules"]
        self.assertEqual({it["alert"] for it in rules}, {alert for alert, _ in FAULTS})
        inputs, firing = [], []
        # Each fault has a host of its own.
        for number, (alert, fault) in enumerate(FAULTS):
            for key, series in fault.items():
                name, *labels = [*key.split(","), f'job="{SCRAPE["job_name"]}"', f'instance="{number}"']
                values = " ".join(f"{series(now):f}" for now in range(0, LAST + 1, STEP))
                inputs.append({"series": f"{name}{{{','.join(labels)}}}", "values": values})
            firing.append({"labels": f'{{alertname="{alert}",instance="{number}"}}', "value": 1})
        query = 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        checks = [{"expr": query, "eval_time": f"{now}s", "exp_samples": it} for now, it in [(BEGIN - 60, []), (END - 600, firing), (LAST, [])]]
        test = {"interval": SCRAPE["scrape_interval"], "input_series": inputs, "promql_expr_test": checks}
        with tempfile.NamedTemporaryFile("w") as file:
            files = [str(DEPLOY / it) for it in SETTINGS["rule_files"]]
            json.dump({"rule_files": files, "evaluation_interval": SETTINGS["global"]["evaluation_interval"], "tests": [test]}, file)
            file.flush()
            self.assertIn("SUCCESS", run("promtool", "test", "rules", file.name))
