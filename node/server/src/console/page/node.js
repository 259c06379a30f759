// The page of one node: its state, resources, replicas and unreachable peers.

const nodeLink = (name) => make("a", { key: name, href: `#${new URLSearchParams({ page: "node", node: name })}` }, name);

function nodeFacts(node) {
    const memory = node.memory_bytes ? size(node.memory_bytes) + (node.memory_limit_bytes ? ` of ${size(node.memory_limit_bytes)}` : ", no limit") : UNKNOWN;
    const facts = [["Zone", node.zone], ["State", nodeState(node)], ["Client address", node.addr], ["Peer address", node.peer_addr], ["Replicas assigned", number(node.copies)],
        node.dead && ["Marked as dead", "its replicas are being replaced"], node.held_until_ms > 0 && ["Maintenance hold", `until ${moment(node.held_until_ms)}`]];
    const reported = node.told ? [["Problems", troubles(node)], ["Version", `${node.version}, feature level ${node.level}`], ["Uptime", time(node.uptime_ms)],
        ["Data size", size(node.store_bytes)], ["Disk", diskUse(node)], ["Memory", memory], ["TLS", node.tls || UNKNOWN],
        node.certificate_ends_ms > 0 && ["Certificate expires", moment(node.certificate_ends_ms)],
        ["Last complete scrub", node.scrubbed_ms ? moment(node.scrubbed_ms) : node.scrubbed_ms === 0 ? "none yet" : UNKNOWN]] : [];
    return make("dl", { class: "facts" }, [...facts, ...reported].filter(Boolean).map(([name, value]) => make("div", { key: name }, make("dt", {}, name), make("dd", {}, value))));
}

function nodeReport({ keyspaces, unreachable }) {
    const replicas = keyspaces.map((one) => [one.keyspace, { number: one.replicas }, { number: one.led }, { number: one.replicas - one.with_leader }]);
    return [make("h2", {}, "Replicas"), replicas.length ? table(["Keyspace", "Replicas", "Leader of", "Without a leader"], replicas) : make("p", {}, "This node has no replicas."),
        make("h2", {}, "Peers that this node cannot reach"),
        unreachable.length ? table(["Node", "Zone", "No contact for"], unreachable.map((peer) => [peer.node, peer.zone, { number: time(peer.silent_ms) }])) : make("p", {}, "None.")];
}

function showNode() {
    const node = state.cluster.nodes.find((one) => one.name === state.node);
    if (!node) return make("p", { class: "warn" }, `The cluster has no node ${state.node}.`);
    return [make("h2", {}, `Node ${node.name}`), nodeFacts(node), nodeActs(node),
        node.told ? nodeReport(node) : make("p", { class: "warn" }, "This node did not respond, so only the cluster metadata about it is shown.")];
}
