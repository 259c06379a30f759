// The pages Top and Slow requests, and the sizes on the page Keyspaces.

// Each report calls every node.
const USAGE_REFRESH_MS = 2000;
const ORDERS = ["requests", "bytes", "conflicts"];
const usage = { keyspace: "", by: "requests", dueAt: 0 };

const isUsageDue = () => Date.now() >= usage.dueAt;

const loadUsage = (report) => async () => {
    usage.dueAt = Infinity;
    try {
        await load(report, report, { keyspace: usage.keyspace, by: usage.by });
    } finally {
        usage.dueAt = Date.now() + USAGE_REFRESH_MS;
    }
};

function usageChoice(label, name, options) {
    return choice(label, options, usage[name], (value) => { usage[name] = value; open(state.tab); });
}

const usageKeyspace = () => usageChoice("Keyspace", "keyspace", [["", "all"], ...state.cluster.keyspaces.map(({ name }) => [name, name])]);

function reportedKey(key) {
    if (!key) return "";
    return key.base64 ? make("code", { class: "reported" }, keyText(atob(key.base64)), key.truncated && "…") : quiet("hidden");
}

function missingNodes({ missing_nodes: nodes }) {
    return nodes.length > 0 && make("p", { class: "warn" }, `The requests to ${nodes.join(", ")} are missing (unreachable, or running an older release).`);
}

function topTable(title, heads, rows, subject) {
    const rate = (count) => ({ number: count > 0 && count < 10 ? count.toFixed(1) : number(Math.round(count)) });
    const cells = (row, at) => [at + 1, ...subject(row), rate(row.requests), { number: size(row.bytes_in) }, { number: size(row.bytes_out) }, rate(row.conflicts)];
    return [make("h2", {}, title),
        rows.length ? table(["Rank", ...heads, "Requests/s", "In/s", "Out/s", "Conflicts/s"], rows.map(cells)) : make("p", { class: "quiet" }, "None stands out.")];
}

function showTop() {
    const report = state.top;
    return [form(null, usageKeyspace(), usageChoice("Sort by", "by", ORDERS.map((order) => [order, order]))),
        make("p", { class: "quiet" }, "The rates of the last five seconds, estimated from samples. A key is hidden if you may not read it."),
        report && [missingNodes(report), report.keyspaces.length === 0 ? make("p", {}, "No requests.") : [
            topTable("Keyspaces", ["Keyspace"], report.keyspaces, (row) => [row.keyspace]),
            topTable("Clients", ["Client"], report.clients, (row) => [row.client]),
            topTable("Keys", ["Keyspace", "Key"], report.keys, (row) => [row.keyspace, reportedKey(row.key)]),
            topTable("Shards", ["Keyspace", "Shard"], report.shards, (row) => [row.keyspace, row.shard])]]];
}

function showSlowRequests() {
    const report = state.slow;
    const row = (request) => [make("span", { key: request.id }, clock(request.at_ms)), request.node, request.keyspace, make("span", {}, `${request.operation} `, reportedKey(request.key)),
        { number: time(request.total_us / 1000) }, request.phases, request.outcome,
        make("span", {}, request.client, request.trace_id && make("div", { class: "quiet reported" }, `trace ${request.trace_id}`))];
    return [form(null, usageKeyspace()),
        report && [missingNodes(report), report.requests.length === 0 ? make("p", {}, "No slow requests.")
            : table(["Time (UTC)", "Node", "Keyspace", "Request", "Duration", "Spent on", "Outcome", "Client"], report.requests.map(row))]];
}

// The cells for the size, the backlog and the tombstones of a keyspace.
function sizeCells(keyspace) {
    const found = state.sizes?.keyspaces.find(({ name }) => name === keyspace.name);
    if (!found) return ["", "", ""];
    const hasQuota = found.max_bytes != null;
    const text = `${found.complete ? "" : "at least "}${size(found.bytes)}${hasQuota ? ` of ${size(found.max_bytes)}` : ""}${found.hidden_bytes ? ` (+${size(found.hidden_bytes)} hidden)` : ""}`;
    const used = make("span", { class: hasQuota && found.bytes >= found.max_bytes ? "bad" : null }, text);
    return [{ number: used }, { number: size(found.backlog_bytes) }, { number: number(found.tombstones) }];
}
