// Computes the text and the colour with which a Grafana panel displays a value, using Grafana's own
// library. It supports "stat" panels, called tiles here, and state timelines.
//
// When run as a program, as draw.py does, it reads lines of {"panel": PANEL, "value": NUMBER or
// null} from standard input, and prints {"text": TEXT, "colour": "#RRGGBB"} for each.

const readline = require("node:readline");
const data = require("@grafana/data");

const theme = data.createTheme({ colors: { mode: "light" } });

// Grafana's default for a panel without thresholds.
const THRESHOLDS = {
  mode: "absolute",
  steps: [{ color: "green", value: null }, { color: "red", value: 80 }],
};

// Returns the panel's field settings. A dashboard stores the lowest threshold, -Infinity, as null.
function config(panel) {
  const defaults = panel.fieldConfig.defaults;
  const { mode, steps } = defaults.thresholds ?? THRESHOLDS;
  const from = (step) => ({ ...step, value: step.value ?? -Infinity });
  return { ...defaults, thresholds: { mode, steps: steps.map(from) } };
}

function field(panel, value) {
  return { name: "Value", type: data.FieldType.number, config: config(panel), values: [value] };
}

// Returns how a tile displays the value. A value of null stands for a query that returned no
// series.
function tile(panel, value) {
  const [{ display }] = data.getFieldDisplayValues({
    data: value === null ? [] : [data.toDataFrame({ fields: [field(panel, value)] })],
    fieldConfig: { defaults: config(panel), overrides: [] },
    reduceOptions: panel.options.reduceOptions,
    replaceVariables: (text) => text,
    theme,
  });
  return display;
}

// Returns how a state timeline displays the value. The `if` copies a rule from Grafana's panel
// code, which the library lacks: a timeline that is coloured by thresholds and merges equal values
// shows the threshold that the value has reached, and ignores the value mappings.
function state(panel, value) {
  const { color, thresholds } = config(panel);
  if (color?.mode === "thresholds" && panel.options.mergeValues !== false) {
    const step = data.getActiveThreshold(value, thresholds.steps);
    return { text: `${step.value}+`, color: step.color };
  }
  return data.getDisplayProcessor({ field: field(panel, value), theme })(value);
}

// Converts a colour, given by its Grafana name or in hexadecimal, to "#RRGGBB".
function code(colour) {
  return theme.visualization.getColorByName(colour).toUpperCase();
}

function shown(panel, value) {
  const display = (panel.type === "stat" ? tile : state)(panel, value);
  return { text: data.formattedValueToString(display), colour: code(display.color) };
}

module.exports = { code, shown };

if (require.main === module) {
  readline.createInterface({ input: process.stdin }).on("line", (line) => {
    const { panel, value } = JSON.parse(line);
    console.log(JSON.stringify(shown(panel, value)));
  });
}
