// Checks that the Grafana dashboards show healthy values in green, and problems in orange or red.
// It covers the panels that show a single value (type "stat") and the state timelines.
//
// Usage: node colours.cjs DASHBOARD.json…

const fs = require("node:fs");
// shown(panel, value) returns the text and colour that Grafana displays. code(colour) gives
// #RRGGBB.
const { code, shown } = require("./grafana.cjs");

const GREY = "#8e8e8e";
const HOUR = 3600;
const DAY = 24 * HOUR;

// Pairs of a sample value and its expected colour, by the title of the panel. Panels that are not
// listed are only informational, and must be blue.
const EXPECTED = {
  "Leader": [[1, "green"], [0, "red"]],
  "Quorum margin": [[1, "green"], [0, "orange"], [-1, "red"]],
  "Members down": [[0, "green"], [1, "orange"]],
  "Failed requests": [[0, "green"], [0.005, "orange"], [0.02, "red"]],
  "Write latency, p99": [[0.005, "green"], [0.2, "orange"], [2, "red"]],
  "Last backup": [[0, "green"], [24 * HOUR, "green"], [26 * HOUR, "orange"], [-1, "orange"]],
  "State": [[2, "green"], [1, "green"], [0, "red"]],
  "Slots behind": [[0, "green"], [5000, "red"]],
  "Settings": [[1, "green"], [0, "red"]],
  "First certificate to expire": [[29 * DAY, "green"], [20 * DAY, "orange"], [-1, "red"]],
  "Refused logins": [[0, "green"], [3, "orange"]],
  "Trust bundles in use": [[1, "green"], [2, "orange"]],
  "Who leads": [[1, "green"], [0, "#d8d9da"]],
  "Suspected peers": [[0, "green"], [1, "orange"], [2, "red"]],
  "Disk full": [[0, "green"], [1, "red"]],
  "Stalled loops": [[0, "green"], [1, "red"]],
  "Connections between nodes": [[1, "green"], [0, "red"]],
};

const panels = process.argv.slice(2)
  .flatMap((file) => JSON.parse(fs.readFileSync(file, "utf8")).panels)
  .filter((panel) => panel.type !== "timeseries");
const wrong = Object.keys(EXPECTED)
  .filter((title) => !panels.some((panel) => panel.title === title))
  .map((title) => `there is no panel "${title}"`);
let tried = 0;

for (const panel of panels) {
  // A "stat" panel must be grey if its query returns no data (null) or NaN.
  const withoutData = panel.type === "stat" ? [[null, GREY], [NaN, GREY]] : [];
  for (const [value, expected] of [...(EXPECTED[panel.title] ?? [[1, "blue"]]), ...withoutData]) {
    const { text, colour } = shown(panel, value);
    tried += 1;
    if (colour !== code(expected)) {
      wrong.push(`"${panel.title}" shows ${value} as "${text}" in ${colour}, not in ${expected}`);
    }
  }
  // A query with `vector(N)` falls back to N if no node reports data. N must not look healthy.
  for (const { expr } of panel.targets) {
    for (const [, value] of expr.matchAll(/vector\((-?[\d.]+)\)/g)) {
      if (shown(panel, Number(value)).colour === code("green")) {
        wrong.push(`"${panel.title}" is green without data, because of vector(${value})`);
      }
    }
  }
}

console.log(wrong.join("\n") || `${tried} values of ${panels.length} panels have the right colour`);
process.exitCode = wrong.length > 0 ? 1 : 0;
