// Charts over time, for the console and for reports of experiments: a panel for each zone, faults behind the lines, one cursor in all.
//
// A run is { label, length_ms, step_ms, zones, faults }; a measure { title, of(zone, run), format, mark }, where `of` gives the series; an axis
// { from_ms, mark, moment } words times. The page has an element "spoken". Text out of the data becomes text nodes, never markup.
const Charts = (() => {

/** Fills an element. Children that are strings become text; null ones are left out. */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    // The console's policy allows no attribute of this name.
    if (name === "style") element.style.cssText = value;
    else element.setAttribute(name, value);
  }
  element.append(...children.filter(child => child !== null));
  return element;
}
const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

const short = value => value.toLocaleString("en-US", { maximumSignificantDigits: 3 });
const isNumber = value => typeof value === "number";
const sum = values => values.reduce((total, value) => total + value, 0);
// Not Math.max(...values): a long run has more steps than a call takes arguments.
const greatest = values => values.reduce((a, b) => Math.max(a, b), 0);
const least = values => values.reduce((a, b) => Math.min(a, b), Infinity);

/** The least of 1, 2, 4, 6, 8 and 10 times a power of ten that is no less than `value`: half of it is round too. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 4, 6, 8, 10].find(factor => factor * power >= value * 0.9999);
}

const stepCount = run => Math.ceil(run.length_ms / run.step_ms);

/** The sum of all series in each step. */
const stacked = series => Array.from({ length: Math.max(0, ...series.map(({ values }) => values.length)) },
  (_, step) => sum(series.map(({ values }) => values[step] ?? 0)));

/** By measure and run. A chart that is shown again keeps its elements, and with them the focus. */
const charts = new Map(), boxes = new Map();
let pointedAt = null;

/** Where a value stands between 0 and 1, and the marks of the axis. */
function scaleOf(measure, all) {
  const high = roundUp(greatest(all) || 1), low = least(all.filter(value => value > 0));
  if (!measure.mayBeLog || greatest(all) / low <= 50) {
    return { at: value => value / high, marks: [0, high / 2, high] };
  }
  const from = Math.log10(low), to = Math.log10(high), first = Math.ceil(from);
  const every = Math.ceil((to - first) / 4);
  const marks = Array.from({ length: Math.floor((to - first) / every) + 1 }, (_, i) => 10 ** (first + i * every));
  return { at: value => Math.max(0, (Math.log10(value) - from) / (to - from)), marks, isLog: true };
}

// Around the plots, in pixels: left and right of all, above and below each.
const LEFT = 52, RIGHT = 6, HEAD = 20, FOOT = 8;
const TICKS_S = [0.1, 0.5, 1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600, 7200];
const px = value => value.toFixed(1);

/** The faults' texts above a chart, in at most two lines; numbers of the list where texts find no room. */
const pen = document.createElement("canvas").getContext("2d");
pen.font = "11px system-ui, sans-serif";
function faultTexts(faults, x, right) {
  const place = texts => {
    const ends = [];
    return texts.map((text, i) => {
      const width = pen.measureText(text).width;
      const from = Math.max(LEFT, Math.min(x(faults[i].from_ms), right - width));
      let line = ends.findIndex(end => end + 6 <= from);
      if (line < 0) line = ends.length;
      ends[line] = from + width;
      return { text, from, line, fits: width <= right - LEFT && line < 2 };
    });
  };
  const texts = place(faults.map(fault => fault.what));
  return texts.every(each => each.fits) ? texts : place(faults.map((_, i) => `${i + 1}`)).filter(each => each.fits);
}

/** The plot of one zone, whose lowest line is at `base`, with the faults behind it. */
function panel(chart, { zone, series }, base, tall) {
  const { run, measure, scale, x } = chart;
  const right = chart.width - RIGHT, top = base - tall - HEAD, height = HEAD + tall + FOOT;
  const y = value => base - scale.at(value) * tall;
  const strikes = fault => fault.zones.includes(zone.zone);
  const faults = [...run.faults].sort((a, b) => strikes(a) - strikes(b)).map(fault => {
    const from = x(fault.from_ms), to = x(Math.min(fault.to_ms, run.length_ms));
    const shade = strikes(fault) ? "fault here" : "fault";
    return fault.to_ms > fault.from_ms
      ? svg("rect", { class: shade, x: from, width: Math.max(1, to - from), y: top, height })
      : svg("line", { class: "moment", x1: from, x2: from, y1: top, y2: top + height });
  });
  const marks = scale.marks.flatMap(mark => [
    svg("line", { class: "grid", x1: LEFT, x2: right, y1: y(mark), y2: y(mark) }),
    svg("text", { x: LEFT - 5, y: y(mark) + 4, "text-anchor": "end" }, measure.mark(mark))]);
  const name = svg("text", { class: "zone", x: LEFT + 2, y: top + 14 }, `zone ${zone.zone}`);
  const readout = svg("text", { class: "readout", x: right, y: top + 14, "text-anchor": "end" });
  const drawn = (measure.isBars ? bars : lines)(series, run, x, y);
  return { readout, parts: [...faults, ...marks, ...drawn, name, readout] };
}

/** Lines that break where there is no value. A value between two gaps is a dot. */
function lines(series, run, x, y) {
  return series.map(({ values, colour, faint }) => {
    const path = values.map((value, step) => {
      if (!isNumber(value)) return "";
      const point = `${px(x((step + 0.5) * run.step_ms))} ${px(y(value))}`;
      return isNumber(values[step - 1]) ? `L${point}` : `M${point}h0`;
    });
    return svg("path", { class: `series${faint ? " faint" : ""}`, d: path.join(""), style: `stroke: var(${colour})` });
  }).reverse();
}

/** Bars, each series on top of those before it. */
function bars(series, run, x, y) {
  const heights = [];
  return series.map(({ values, colour }) => {
    const path = values.map((value, step) => {
      if (!value) return "";
      const low = heights[step] ?? 0;
      heights[step] = low + value;
      const [from, to] = [step, step + 1].map(each => px(x(each * run.step_ms)));
      return `M${from} ${px(y(low))}H${to}V${px(y(low + value))}H${from}z`;
    });
    return svg("path", { d: path.join(""), style: `fill: var(${colour})` });
  });
}

/** Draws a chart as wide as its box: the faults' texts, a panel for each zone, and the time below. */
function draw(chart) {
  const { run, zones, width, axis, lengthMax } = chart;
  const x = chart.x = ms => LEFT + (ms / lengthMax) * (width - LEFT - RIGHT);
  const texts = faultTexts(run.faults, x, width - RIGHT);
  const top = 4 + 14 * Math.max(0, ...texts.map(each => each.line + 1));
  const tall = chart.measure.plotHeight ?? [0, 110, 72][zones.length] ?? 50, each = HEAD + tall + FOOT, bottom = top + zones.length * each;
  const panels = zones.map((zone, i) => panel(chart, zone, top + (i + 1) * each - FOOT, tall));

  const every = TICKS_S.map(seconds => seconds * 1000).find(ms => x(ms) - LEFT > 68) ?? lengthMax;
  const first = (every - axis.from_ms % every) % every;
  const ticks = Array.from({ length: Math.floor((lengthMax - first) / every) + 1 }, (_, i) => first + i * every).map(ms =>
    svg("text", { x: x(ms), y: bottom + 12, "text-anchor": x(ms) > width - 20 ? "end" : "middle" }, axis.mark(ms)));
  chart.readouts = panels.map(({ readout }) => readout);
  chart.cursor = svg("line", { class: "cursor", y1: top, y2: bottom, visibility: "hidden" });
  chart.picture.setAttribute("viewBox", `0 0 ${width} ${bottom + 16}`);
  chart.picture.replaceChildren(
    ...texts.map(({ text, from, line }) => svg("text", { x: from, y: 11 + 14 * line }, text)),
    ...panels.flatMap(({ parts }) => parts), ...ticks, chart.cursor);
}

/** What a zone's panel shows in one step. */
const valuesAt = ({ measure }, { series }, step) =>
  series.filter(({ values }) => isNumber(values[step]) && (!measure.isBars || values[step] > 0))
    .map(({ name, colour, faint, values }) => ({ name, colour, faint, text: measure.format(values[step]) }));

/** Shows the values at one time in all charts, so that runs and measures can be compared. Null hides them. */
function pointAt(ms) {
  pointedAt = ms;
  for (const chart of [...charts.values()].filter(({ width }) => width)) {
    const step = Math.floor(ms / chart.run.step_ms), isShown = ms !== null && ms < chart.run.length_ms;
    chart.cursor.setAttribute("visibility", isShown ? "visible" : "hidden");
    chart.cursor.setAttribute("transform", `translate(${chart.x((step + 0.5) * chart.run.step_ms)})`);
    chart.at.textContent = isShown ? ` at ${chart.axis.moment(step * chart.run.step_ms)}` : "";
    chart.readouts.forEach((readout, i) => {
      const values = isShown ? valuesAt(chart, chart.zones[i], step) : [];
      readout.replaceChildren(...values.flatMap(({ colour, faint, text }, i) => [svg("tspan",
        { dx: i && 7, style: `fill: var(${colour}); fill-opacity: ${faint ? "var(--faint)" : 1}` }, "■ "), text]));
      if (isShown && !values.length) readout.textContent = chart.zones[i].zone.isKnown?.(step) === false ? "unknown" : "none";
    });
  }
}

/** The chart in words, for those who do not see it. */
function told({ run, measure, zones }) {
  const format = measure.format;
  const words = zones.map(({ zone, series }) => `Zone ${zone.zone}: ` + series.map(({ name, values }) => {
    const numbers = values.filter(isNumber), missing = stepCount(run) - numbers.length;
    if (!numbers.length) return `${name} none`;
    const range = `${name} from ${format(least(numbers))} to ${format(greatest(numbers))}`;
    return missing > 0 ? `${range}, no data for ${short(missing * run.step_ms / 1000)} s` : range;
  }).join("; "));
  return `${measure.title}, ${run.label}. ${words.join(". ")}.`;
}

/** Arrow keys move the time by a step, with Shift by ten. */
function listen(chart) {
  const { picture } = chart;
  const last = () => stepCount(chart.run) - 1;
  let now = 0;
  const go = step => {
    now = Math.max(0, Math.min(last(), step));
    pointAt(now * chart.run.step_ms);
  };
  const speak = () => {
    const words = chart.zones.map(zone => {
      const values = valuesAt(chart, zone, now).map(({ name, text }) => `${name} ${text}`);
      return `${zone.zone.zone}: ${values.join(", ") || "none"}`;
    });
    document.getElementById("spoken").textContent = `${chart.axis.moment(now * chart.run.step_ms)}. ${words.join("; ")}`;
  };
  picture.onpointermove = picture.onpointerdown = event => {
    const box = picture.getBoundingClientRect();
    const share = (event.clientX - box.left - LEFT) / (box.width - LEFT - RIGHT);
    go(Math.floor((share * chart.lengthMax) / chart.run.step_ms));
  };
  picture.onpointerleave = picture.onblur = () => pointAt(null);
  picture.onfocus = () => {
    if (picture.matches(":focus-visible")) go(now || Math.floor((chart.run.faults[0]?.from_ms ?? 0) / chart.run.step_ms));
  };
  picture.onkeydown = event => {
    const by = event.shiftKey ? 10 : 1;
    const to = { ArrowLeft: now - by, ArrowRight: now + by, Home: 0, End: last() }[event.key];
    if (to === undefined) return;
    event.preventDefault();
    go(to);
    speak();
  };
}

const isWorth = measure => value => isNumber(value) && (measure.isTime || value > 0);
const drawnOf = ({ measure, zones }) => zones.flatMap(({ series }) =>
  measure.isBars ? stacked(series) : series.flatMap(({ values }) => values)).filter(isWorth(measure));

function legend(measure, series) {
  const seen = new Map(series.filter(({ name, values }) => name && values.some(isWorth(measure)))
    .map(each => [each.name, each]));
  return html("div", { class: "legend" }, ...[...seen.values()].map(({ name, colour, faint }) => {
    const kind = `${measure.isBars ? "bar" : "line"} ${faint ? "faint" : ""}`;
    return html("span", {}, html("i", { class: kind, style: `color: var(${colour})` }), name);
  }));
}

function figure(facts) {
  const name = `${facts.measure.title}, ${facts.run.label}`;
  const label = facts.isAlone ? null : html("strong", {}, facts.run.label);
  if (!drawnOf(facts).length) {
    const nothing = facts.measure.isTime ? ": not measured" : ": none";
    return html("figure", {}, html("figcaption", {}, label, html("span", { class: "muted" }, nothing)));
  }
  if (!charts.has(name)) {
    const at = html("span", { class: "muted" }), picture = svg("svg", { role: "img", tabindex: "0" });
    charts.set(name, { at, picture, figure: html("figure", {}, html("figcaption", {}, label, at), picture) });
    listen(charts.get(name));
  }
  const chart = Object.assign(charts.get(name), facts, { width: 0 });
  chart.picture.setAttribute("aria-label", told(chart));
  return chart.figure;
}

/** A measure of all runs, or null if there is nothing to show. */
function show(measure, runs, axis) {
  const all = runs.map(run =>
    ({ run, measure, zones: run.zones.map(zone => ({ zone, series: measure.of(zone, run) })) }));
  const values = all.flatMap(drawnOf);
  if (!values.length) return null;
  const scale = scaleOf(measure, values), columns = runs.length === 4 ? 2 : Math.min(3, runs.length);
  const lengthMax = greatest(runs.map(run => run.length_ms));
  const figures = all.map(chart => figure({ ...chart, scale, axis, lengthMax, isAlone: runs.length === 1 }));
  if (!boxes.has(measure.title)) {
    boxes.set(measure.title, html("div", {}, html("h3", {}, measure.title, html("small")), html("div"),
      html("div", { class: "charts", style: `--columns: ${columns}` }, ...figures)));
  }
  const [title, names] = boxes.get(measure.title).children;
  title.lastChild.textContent = scale.isLog ? " (log scale)" : "";
  const now = legend(measure, all.flatMap(({ zones }) => zones.flatMap(({ series }) => series)));
  if (!now.isEqualNode(names)) names.replaceWith(now);
  return boxes.get(measure.title);
}

/** Draws what stands in the page, and is new or has another width. */
function drawAll() {
  for (const chart of charts.values()) {
    const width = chart.picture.clientWidth;
    if (width && width !== chart.width) draw(Object.assign(chart, { width }));
  }
  pointAt(pointedAt);
}
addEventListener("resize", drawAll);

return { show, drawAll, html, short, isNumber, sum, greatest, stacked };
})();
