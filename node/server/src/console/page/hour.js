// The page Last hour: charts by zone, of all keyspaces or of one.

const SPANS = [["30", "5 minutes"], ["90", "15 minutes"], ["360", "1 hour"]];
const hour = { keyspace: "", steps: "360", askedAt: 0 };

const exactTime = (ms) => (ms === 0 ? "0" : ms < 1000 ? `${Charts.short(ms)} ms` : `${Charts.short(ms / 1000)} s`);
const RATES = { format: (rate) => `${Charts.short(rate)}/s`, mark: Charts.short };
const TIMES = { format: exactTime, mark: exactTime, isTime: true };
const SIZES = { format: (mebibytes) => size(mebibytes * 2 ** 20), mark: Charts.short };

const latency = (kind) => (zone) => [{ name: "p50", colour: `--${kind}`, values: zone[kind].p50_ms },
    { name: "p99", colour: `--${kind}`, values: zone[kind].p99_ms, faint: true }];
const mebibytes = (field) => (zone) => [{ name: "", colour: "--tone-2", values: zone[field].map((bytes) => bytes && bytes / 2 ** 20) }];

// After the six tones of the style sheet, the golden angle keeps further hues apart.
const tone = (index) => `--tone-${index}, hsl(${Math.round(index * 137.5) % 360} 70% 50%)`;

// A name has one colour in all zones.
const byName = (field, before = "") => (zone, run) => {
    const names = [...new Set(run.zones.flatMap((each) => Object.keys(each[field])))].sort();
    return Object.entries(zone[field]).map(([name, values]) => ({ name: before + name, colour: tone(names.indexOf(name)), values }));
};

// The height of one zone's plot, in pixels.
const PLOT_HEIGHT = 110;

const MEASURES = [
    { title: "Successful reads and writes per second", ...RATES, of: (zone) => ["writes", "reads"].map((name) => ({ name, colour: `--${name}`, values: zone[name].per_second })) },
    { title: "Failed requests per second, by reason", ...RATES, isBars: true, of: byName("errors") },
    { title: "Write latency, including failed writes", ...TIMES, mayBeLog: true, of: latency("writes") },
    { title: "Read latency, including failed reads", ...TIMES, mayBeLog: true, of: latency("reads") },
    { title: "Retries per second", ...RATES, of: (zone) => [{ name: "", colour: "--tone-4", values: zone.retries }] },
    { title: "Replication lag to other zones", ...TIMES, of: byName("behind_ms", "to ") },
    { title: "Disk usage in MiB (largest node of each zone)", ...SIZES, of: mebibytes("store_bytes") },
    { title: "Memory usage in MiB (largest node of each zone)", ...SIZES, of: mebibytes("memory_bytes") },
];

const eventWords = (event) => (event.by ? `${event.what} by ${event.by.join(", ")}` : event.what);

// No more of the past is asked for than some node has.
async function loadHour() {
    hour.askedAt = Date.now();
    const lived = Math.ceil(Math.max(...state.cluster.nodes.map((node) => node.uptime_ms ?? 0)) / 10_000);
    if (!await load("hour", "hour", { keyspace: hour.keyspace, steps: Math.min(Number(hour.steps), Math.max(12, lived)) })) return;
    const { from_ms, length_ms, step_ms, zones, events } = state.hour;
    const faults = events.filter((event) => event.from_ms < from_ms + length_ms)
        .map((event) => ({ what: event.what, zones: [event.zone], from_ms: Math.max(0, event.from_ms - from_ms), to_ms: event.to_ms - from_ms }));
    const run = { label: "by zone", length_ms, step_ms, faults, zones: zones.map((zone) => ({ ...zone, isKnown: (step) => zone.reads.per_second[step] != null })) };
    const axis = { from_ms, mark: (ms) => clock(from_ms + ms).replace(/:00$/, ""), moment: (ms) => `${clock(from_ms + ms)} UTC` };
    state.hour.charts = MEASURES.map((measure) => Charts.show({ ...measure, plotHeight: PLOT_HEIGHT }, [run], axis));
}

function gaps({ nodes, from_ms }) {
    const names = (some) => some.map((node) => node.name).join(", ");
    const silent = nodes.filter((node) => node.started_ms == null && node.copied_until_ms == null);
    const copied = nodes.filter((node) => node.copied_until_ms != null);
    const young = nodes.filter((node) => node.started_ms > from_ms);
    const minute = (node) => clock(node.started_ms).slice(0, 5);
    const starts = [...new Set(young.map(minute))].map((at) => `${names(young.filter((node) => minute(node) === at))} at ${at} UTC`);
    return [silent.length > 0 && make("p", { class: "warn" }, `The charts have no data from ${names(silent)} (unreachable, or running an older release).`),
        copied.length > 0 && make("p", { class: "warn" }, `Unreachable: ${names(copied)}. Their data ends at ${clock(Math.max(...copied.map((node) => node.copied_until_ms)))} UTC.`),
        young.length > 0 && make("p", { class: "quiet" }, `A node has no data from before its last start. Recently started: ${starts.join("; ")}.`)];
}

function showCharts({ events, charts }) {
    const when = (event) => (event.to_ms > event.from_ms ? `${clock(event.from_ms)} UTC, for ${time(event.to_ms - event.from_ms)}` : `${clock(event.from_ms)} UTC`);
    const empty = MEASURES.filter((_, at) => !charts[at]).map(({ title }) => title);
    return [make("div", { class: "charts", id: "charts" }, charts.map((chart) => chart && make("div", { holds: chart }))),
        empty.length > 0 && make("p", { class: "quiet" }, `No data in this time range for: ${empty.join("; ")}.`),
        events.length > 0 && [make("h2", {}, "Faults and cluster changes"), make("ol", {}, events.map((event) => make("li", {}, `${eventWords(event)}: ${when(event)}`)))]];
}

function showHour() {
    const set = (name) => (value) => { hour[name] = value; busy(loadHour); };
    const keyspaces = [["", "all"], ...state.cluster.keyspaces.map(({ name }) => [name, name])];
    return [form(null, choice("Keyspace", keyspaces, hour.keyspace, set("keyspace")), choice("Time range", SPANS, hour.steps, set("steps"))),
        make("p", { class: "quiet" }, "Requests are counted in the zone that receives them, in 10-second intervals. A request that fails because its shard is unavailable counts as taking until its deadline. To see exact values, hover over a chart or use the arrow keys."),
        state.hour?.charts && [gaps(state.hour), showCharts(state.hour)]];
}
