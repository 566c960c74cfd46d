"""Asks Prometheus what the panels of a dashboard ask. Part of scripts/monitoring."""

import json
import math
import urllib.error
import urllib.parse
import urllib.request


class Prometheus:
    def __init__(self, address):
        self.address = address

    def get(self, path, **parameters):
        url = f"{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.urlopen(url, timeout=30) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            if error.code == 503:  # Prometheus is still starting, and the body is not JSON.
                raise
            raise ValueError(json.load(error).get("error", str(error))) from error

    def range(self, expression, start, end):
        """The series of a query with a value for each second, as [(labels, {second: value})]."""
        found = self.get("query_range", query=expression, start=start, end=end, step=1)["result"]
        return [
            (series["metric"], {int(at): number for at, text in series["values"]
                                if math.isfinite(number := float(text))})
            for series in found
        ]


def expression(dashboard, target, start, end):
    """A panel's query as Grafana would send it, for Prometheus with a scrape each second."""
    shown = {variable["name"]: variable for variable in dashboard["templating"]["list"]}
    node = ".+" if shown["node"].get("multi") else "node1"
    variables = {"$__rate_interval": "5s", "$__range": f"{end - start}s", "$node": node,
                 "$cluster": "watched"}
    text = target["expr"]
    for name, value in variables.items():
        text = text.replace(name, value)
    return text
