// The summary at the top of the page Zones: unavailable and under-replicated shards, disk capacity and running operations.

// From this share of a disk on, its use is highlighted.
const DISK_WARNING_SHARE = 0.8;

const diskShare = (node) => 1 - node.disk_free_bytes / node.disk_total_bytes;
const diskUse = (node) => node.disk_total_bytes ? `${Math.round(100 * diskShare(node))}% used, ${size(node.disk_free_bytes)} free` : UNKNOWN;
const silentNodes = () => state.cluster.nodes.filter((node) => !node.awaited && !node.told);

function summaryCard(title, figure, mark, lines) {
    return make("div", { class: "card" }, make("h3", {}, title), make("p", { class: `figure ${mark}` }, figure),
        lines.filter(Boolean).map((line) => make("p", { class: "quiet" }, line)));
}

// A count of 0 is good news only if every node has reported.
function countCard(title, count, mark, lines, unknownLine) {
    const figure = count ? `${unknownLine ? "at least " : ""}${number(count)}` : unknownLine ? "none known" : "none";
    return summaryCard(title, figure, count ? mark : unknownLine ? "warn" : "good", [...lines, unknownLine]);
}

function unavailableCard({ unavailable }) {
    const silent = silentNodes().map((node) => node.name);
    return countCard("Unavailable shards", Charts.sum(unavailable.map((one) => one.shards)), "bad",
        unavailable.map((one) => `${one.keyspace} in ${one.zone}: ${one.shards} (${one.reason})`), silent.length > 0 && `No report from ${silent.join(", ")}, whose clients may be affected.`);
}

function underReplicatedCard({ under_replicated, unreported_groups }) {
    const keyspaces = Object.entries(under_replicated);
    return countCard("Missing replicas", Charts.sum(keyspaces.map(([, one]) => one.replicas)), "warn",
        keyspaces.map(([name, one]) => `${name || "cluster metadata"}: ${one.replicas} on ${one.nodes.join(", ")}`),
        unreported_groups > 0 && `No report from the leaders of ${several(unreported_groups, "Raft group")}.`);
}

function diskCard(nodes) {
    const known = nodes.filter((node) => node.disk_total_bytes).sort((a, b) => diskShare(b) - diskShare(a));
    if (!known.length) return summaryCard("Fullest disk", UNKNOWN, "warn", []);
    const [fullest] = known, others = nodes.filter((node) => !node.awaited).length - known.length;
    const mark = fullest.disk !== "ok" ? "bad" : diskShare(fullest) >= DISK_WARNING_SHARE ? "warn" : "good";
    return summaryCard("Fullest disk", `${Math.round(100 * diskShare(fullest))}% used`, mark,
        [`${fullest.name}: ${size(fullest.disk_free_bytes)} of ${size(fullest.disk_total_bytes)} free`, others > 0 && `No report from ${several(others, "node")}.`]);
}

function showSummary() {
    const { shards, nodes, operations } = state.cluster;
    return make("section", { id: "summary", "aria-label": "Summary" }, unavailableCard(shards), underReplicatedCard(shards), diskCard(nodes),
        summaryCard("Running operations", operations.length ? number(operations.length) : silentNodes().length ? "none known" : "none", "", operations.map((one) => `${one.name} (${one.progress})`)));
}
