// The page Zones: who hears whom, and how each node is.

function linkOf(from, to) {
    return state.cluster.links.find((link) => link.from === from && link.to === to);
}

// A zone that somebody else hears, or that answers here, is there: who does not hear it is cut off from it. Any other may be down.
function isThere(zone) {
    return state.cluster.links.some((link) => link.to === zone && link.hears) || state.cluster.nodes.some((node) => node.zone === zone && node.told);
}

const isCut = (link) => link.hears === false && isThere(link.to);

function stateOf(link) {
    if (link.hears == null) return make("span", { class: "quiet" }, UNKNOWN);
    if (link.hears) return make("span", { class: "good" }, "connected");
    const silent = `no contact for ${time(link.silent_ms)}`;
    return make("span", { class: "bad" }, isCut(link) ? `partitioned: ${silent}` : `partitioned or down: ${silent}`);
}

// What waits for a zone. Nodes that have not told may have more.
function waitsOn(link) {
    if (link.waiting == null) return UNKNOWN;
    return `${link.waiting_all ? "" : "at least "}${several(link.waiting, "write")}, ${size(link.waiting_bytes)}`;
}

function placeOf(at, count) {
    const angle = (2 * Math.PI * at) / count - Math.PI / 2;
    return [320 + (count > 1 ? 205 : 0) * Math.cos(angle), 200 + (count > 1 ? 135 : 0) * Math.sin(angle)];
}

function drawLink([from, to], zones) {
    const [there, back] = [linkOf(from, to), linkOf(to, from)];
    const [[x1, y1], [x2, y2]] = [from, to].map((zone) => placeOf(zones.indexOf(zone), zones.length));
    const isSilent = [there, back].some((link) => link.hears === false);
    const isTold = there.told || back.told;
    const trip = there.round_trip_ms ?? back.round_trip_ms;
    const words = [there, back].some(isCut) ? "partitioned" : isSilent ? "partitioned or down" : trip != null ? time(trip) : isTold ? "" : UNKNOWN;
    const [x, y] = [(x1 + x2) / 2, (y1 + y2) / 2];
    const label = words && [make("rect", { x: x - 10 - 4 * words.length, y: y - 13, width: 20 + 8 * words.length, height: 22 }), make("text", { x, y: y + 4, class: isSilent ? "bad" : "small" }, words)];
    return make("g", {}, make("line", { x1, y1, x2, y2, class: isSilent ? "bad" : isTold ? "" : "quiet" }), label || []);
}

function drawZone(zone, at, zones) {
    const nodes = state.cluster.nodes.filter((node) => node.zone === zone && !node.awaited);
    const serving = nodes.filter((node) => node.serving).length;
    const told = nodes.filter((node) => node.told).length;
    const [x, y] = placeOf(at, zones.length);
    const hearers = state.cluster.links.filter((link) => link.to === zone && link.hears).map((link) => link.from);
    const mark = told > 0 && serving === nodes.length ? "" : told > 0 || hearers.length ? "warn" : "bad";
    const words = told > 0 ? `${serving} of ${nodes.length} serving` : "no response";
    return make("g", {}, make("circle", { cx: x, cy: y, r: 62, class: mark }), make("text", { x, y }, zone), make("text", { x, y: y + 19, class: "small" }, words));
}

function drawMap() {
    const { zones } = state.cluster;
    const pairs = zones.flatMap((from, at) => zones.slice(at + 1).map((to) => [from, to]));
    const between = (links) => links.some(isCut) ? "partitioned" : links.some((link) => link.hears === false) ? "partitioned or down" : links.some((link) => link.hears) ? "connected" : UNKNOWN;
    const told = pairs.map(([from, to]) => `${from} and ${to}: ${between([linkOf(from, to), linkOf(to, from)])}`);
    return make("svg", { id: "map", viewBox: `0 0 640 ${Math.max(...zones.map((_, at) => placeOf(at, zones.length)[1])) + 68}`, role: "img", "aria-label": `Zones. ${told.join("; ")}` },
        pairs.map((pair) => drawLink(pair, zones)), zones.map((zone, at) => drawZone(zone, at, zones)));
}

function nodeState(node) {
    if (node.awaited) return make("span", { class: "quiet" }, "has not joined yet");
    if (!node.told) return make("span", { class: "bad" }, "no response within 500 ms");
    const mark = node.serving ? "good" : "bad";
    return make("span", { class: mark }, node.draining ? "draining" : node.serving ? "serving" : node.reason || "not serving");
}

function troubles(node) {
    const found = [];
    if (node.disk && node.disk !== "ok") found.push(`disk ${node.disk}`);
    if (node.damaged_records) found.push(`damaged records: ${node.damaged_records}`);
    if (node.clock_ahead_ms) found.push(`clock ${time(Math.abs(node.clock_ahead_ms))} ${node.clock_ahead_ms > 0 ? "ahead" : "behind"}`);
    if (node.missing) found.push(`missing replicas: ${node.missing}`);
    if (node.certificate_trouble) found.push(`certificate: ${node.certificate_trouble}`);
    for (const only of node.only_here ?? []) found.push(`${only} is reachable only from the node's own machine`);
    if (found.length) return make("span", { class: "warn" }, found.join("; "));
    // Which copies a node lacks the leaders of their shards say.
    const isAllTold = state.cluster.nodes.every((other) => other.awaited || other.copies_told);
    return !node.told ? "" : isAllTold ? "none" : "none known";
}

function nodeActs(node) {
    if (!state.me.admin || node.awaited) return "";
    const [what, words] = node.draining ? ["resume", "Resume"] : ["drain", "Drain"];
    const line = command("kv", "node", what, node.name);
    const why = what === "drain" ? `Drain ${node.name}? All its replicas will move to other nodes.\n\n${line}` : `Stop draining ${node.name} and let it hold replicas again?\n\n${line}`;
    const go = () => confirm(why) && act("node", { do: what, node: node.name }, line);
    const other = make("button", { onclick: go, title: line, id: `act-${node.name}` }, words);
    // A node hands over what it leads when it is asked itself.
    if (node.name !== state.cluster.node || node.draining) return other;
    const rest = () => confirm(`Transfer leadership away from ${node.name} so that a restart does not disturb clients? It will not take leadership back until it restarts.`) &&
        act("node", { do: "rest", node: node.name }, `${node.name} has transferred leadership and can be restarted now`);
    return make("span", {}, other, " ", make("button", { onclick: rest, id: `rest-${node.name}` }, "Prepare for restart"));
}

function showZones() {
    const { links, nodes } = state.cluster;
    const linkRows = links.map((link) => [link.from, link.to, stateOf(link), { number: link.round_trip_ms == null ? UNKNOWN : time(link.round_trip_ms) },
        { number: link.lag_ms == null ? UNKNOWN : time(link.lag_ms) }, { number: waitsOn(link) }]);
    const nodeRows = nodes.map((node) => [nodeLink(node.name), node.zone, nodeState(node), troubles(node), { number: node.led == null ? `${node.copies}` : `${node.copies} (leads ${node.led})` },
        { number: node.store_bytes ? size(node.store_bytes) : UNKNOWN }, node.told ? `${node.version}, up ${time(node.uptime_ms)}` : "",
        node.certificate_ends_ms ? time(node.certificate_ends_ms - Date.now()) : "", nodeActs(node)]);
    return [showSummary(), drawMap(),
        make("h2", {}, "Links between zones"), table(["From", "To", "State", "Round trip", "Replication lag", "Backlog"], linkRows, 2),
        make("h2", {}, "Nodes"), table(["Node", "Zone", "State", "Problems", "Replicas", "Data size", "Version", "Certificate expires in", "Actions"], nodeRows)];
}
