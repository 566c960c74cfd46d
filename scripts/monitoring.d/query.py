"""Questions of scripts/monitoring to Prometheus: query.py ADDRESS QUESTION ARGUMENT…

wait-targets COUNT    until so many targets are scraped
dashboards START      whether every query of every panel returned data since then
rules                 whether every rule can be evaluated
firing ALERT          until it fires
quiet                 until no alert fires
"""

import json
import pathlib
import sys
import time
import urllib.error

from prometheus import Prometheus, expression

PATIENCE_SECONDS = 90


def wait_for(what, happened, details=str):
    begun = time.monotonic()
    while time.monotonic() < begun + PATIENCE_SECONDS:
        try:
            if happened():
                return time.monotonic() - begun
        except urllib.error.URLError:
            pass  # It is still starting.
        time.sleep(0.5)
    sys.exit(f"monitoring: after {PATIENCE_SECONDS} s, {what} {details()}")


def wait_targets(prometheus, count):
    def all_up():
        targets = prometheus.get("targets", state="active")["activeTargets"]
        return sum(target["health"] == "up" for target in targets) >= int(count)
    wait_for(f"Prometheus cannot scrape {count} targets", all_up)


def dashboards(prometheus, start):
    start, end = int(start), int(time.time())
    empty, tried = [], 0
    for file in sorted(pathlib.Path("k8s/monitoring/dashboards").glob("*.json")):
        dashboard = json.loads(file.read_text())
        for panel in dashboard["panels"]:
            for target in panel["targets"]:
                tried += 1
                try:
                    query = expression(dashboard, target, start, end)
                    series = prometheus.range(query, start, end)
                    why = None if any(values for _, values in series) else "no data"
                except ValueError as error:
                    why = str(error)
                if why:
                    empty.append(f"{file.name}, {panel['title']}: {target['expr']}: {why}")
    print(f"{tried - len(empty)} of {tried} queries of panels returned data")
    if empty or not tried:
        sys.exit("\n".join(empty))


def rules(prometheus):
    groups = prometheus.get("rules")["groups"]
    every = [rule for group in groups for rule in group["rules"]]
    bad = [f"{rule['name']}: {rule.get('lastError')}" for rule in every if rule["health"] != "ok"]
    for rule in every:
        if rule["type"] == "recording":
            if not prometheus.get("query", query=rule["name"])["result"]:
                bad.append(f"{rule['name']}: no data")
    print(f"{len(every) - len(bad)} of {len(every)} rules can be evaluated")
    if bad or not every:
        sys.exit("\n".join(bad))


def firing(prometheus, name):
    def alert():
        alerts = prometheus.get("alerts")["alerts"]
        found = [alert for alert in alerts
                 if alert["labels"]["alertname"] == name and alert["state"] == "firing"]
        for one in found:
            texts = one["annotations"]
            if any("<" in text or "%!" in text for text in texts.values()):
                sys.exit(f"monitoring: an annotation of {name} is broken: {texts}")
            print(f"{name}: {texts['summary']}. {texts['description']}")
        return found
    print(f"  after {wait_for(f'{name} does not fire', alert):.0f} s")


def quiet(prometheus):
    def names():
        alerts = prometheus.get("alerts")["alerts"]
        return {alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"}
    wait_for("alerts still fire though the fault is gone", lambda: not names(), names)


def none_fired(prometheus, start):
    start, end = int(start), int(time.time())
    series = prometheus.range('ALERTS{alertstate="firing"}', start, end)
    if names := sorted({labels["alertname"] for labels, _ in series}):
        sys.exit(f"monitoring: these alerts fired without a fault: {', '.join(names)}")
    print(f"no alert fired in {end - start} s")


if __name__ == "__main__":
    address, question, *arguments = sys.argv[1:]
    questions = {"wait-targets": wait_targets, "dashboards": dashboards, "rules": rules,
                 "firing": firing, "quiet": quiet, "none-fired": none_fired}
    questions[question](Prometheus(address), *arguments)
