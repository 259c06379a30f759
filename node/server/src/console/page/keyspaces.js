// The page Keyspaces, and how other pages choose one.

const keyspaceNamed = (name) => state.cluster.keyspaces.find((keyspace) => keyspace.name === name);

// A count, as far as it is known: the last one with its age, and who has not told.
function counted(keyspace, count) {
    if (count == null) return UNKNOWN;
    const age = keyspace.counted_ago_ms == null ? "" : `, ${time(keyspace.counted_ago_ms)} ago`;
    const without = keyspace.counted_ago_ms == null && keyspace.uncounted.length ? `, unknown in ${keyspace.uncounted.join(", ")}` : "";
    return number(count) + age + without;
}

function chooseKeyspace(name) {
    state.keyspace = name;
    forget("keys", "key", "holders", "conflicts", "query");
    Object.assign(browse, { prefix: "", pages: [""], key: null });
}

function keyspaceField(about) {
    const options = state.cluster.keyspaces.map((keyspace) => [keyspace.name, `${keyspace.name} (${about(keyspace)})`]);
    return choice("Keyspace", options, state.keyspace, (name) => { chooseKeyspace(name); open(state.tab); });
}

// How far the nearest majority of zones is from one of them.
function majorityFrom(zone, held) {
    const trips = state.cluster.links.filter((link) => link.from === zone && held.includes(link.to)).map((link) => (link.hears === false ? Infinity : link.round_trip_ms));
    if (trips.includes(null)) return `latency unknown from ${zone}`;
    const needed = trips.sort((a, b) => a - b)[Math.floor(held.length / 2) - 1] ?? 0;
    return needed === Infinity ? `rejected in ${zone} (too few zones reachable)` : `${time(needed)} from ${zone}`;
}

// What a mode means for writers and for a lost zone, by the links and the backlog of this moment.
function meaning(keyspace, mode) {
    const held = keyspace.zones.length ? keyspace.zones : state.cluster.zones;
    // What a zone has for itself is at least what it has for the one that lacks most.
    const waitingOf = (zone) => {
        const links = state.cluster.links.filter((link) => link.from === zone);
        const known = links.map((link) => link.waiting).filter((count) => count != null);
        if (!known.length) return links.length ? `${UNKNOWN} in ${zone}` : `0 writes in ${zone}`;
        return `${links.every((link) => link.waiting_all) ? "" : "at least "}${several(Math.max(...known), "write")} in ${zone}`;
    };
    if (mode === "sync") return `Writes wait for the nearest majority of zones: ${held.map((zone) => majorityFrom(zone, held)).join(", ")}. No acknowledged write is lost if a zone is lost.`;
    if (mode === "snapshot") return "Only the home zone accepts writes, and they do not wait for other zones. The other zones serve consistent snapshots that are seconds old. If the home zone is lost, so are the writes since the last snapshot.";
    return `Writes do not wait for other zones. If a zone is lost, so are the writes that it has not yet replicated. Not yet replicated: ${held.map(waitingOf).join(", ")}.`;
}

function alterForm(keyspace) {
    const others = ["async", "sync", "snapshot"].filter((mode) => mode !== keyspace.mode);
    const mode = others.includes(state.mode) ? state.mode : others[0];
    const then = `After the change: ${meaning(keyspace, mode)}`, home = mode === "snapshot" ? state.cluster.zone : "";
    const line = command("kv", "keyspace", "alter", keyspace.name, "--mode", mode, ...(home ? ["--home", home] : []));
    const alter = () => confirm(`${then}\n\n${line}`) && act("keyspace", { name: keyspace.name, mode, home }, line);
    return make("details", {}, make("summary", {}, "Change the replication mode of a keyspace"),
        form(alter, keyspaceField((one) => one.mode), choice("New mode", others.map((one) => [one, one]), mode, (one) => { state.mode = one; show(); }), make("button", { type: "submit" }, "Change mode")),
        make("p", {}, `Currently: ${meaning(keyspace, keyspace.mode)}`), make("p", {}, then));
}

// Writes a second since the look before, where both were answered by the same nodes.
function rateOf(keyspace) {
    const { cluster, at } = state.before ?? {};
    const before = cluster?.keyspaces.find((other) => other.name === keyspace.name);
    const told = (nodes) => nodes.filter((node) => node.told).length;
    if (keyspace.written == null) return UNKNOWN;
    const isSame = before?.written != null && told(cluster.nodes) === told(state.cluster.nodes) && before.written <= keyspace.written;
    return isSame ? `${number(Math.round(((keyspace.written - before.written) * 1000) / (state.at - at)))}/s` : "";
}

function showKeyspaces() {
    const rows = state.cluster.keyspaces.map((keyspace) => [keyspace.name, keyspace.altering ? `${keyspace.mode}, change in progress` : keyspace.mode, keyspace.zones.join(", ") || "all",
        keyspace.read_level, keyspace.shows || "siblings", { number: counted(keyspace, keyspace.keys) }, { number: counted(keyspace, keyspace.conflicts) }, { number: rateOf(keyspace) }, { number: keyspace.shards },
        ...sizeCells(keyspace)]);
    return [table(["Keyspace", "Mode", "Zones", "Read level", "Conflict policy", "Keys", "Keys in conflict", "Writes", "Shards", "Size", "Backlog", "Tombstones"], rows), state.me.admin && rows.length > 0 && alterForm(keyspaceNamed(state.keyspace))];
}
