// The page Backups: how old the last whole one is, and whether it can be restored.

const BACKUP_OLD_MS = 26 * 3_600_000;

const loadRehearsal = async (begin = false) => state.me.admin && load("rehearsal", "rehearsal", { begin });

// Leaders of shards know of backups: "none" is said where those of all zones have answered.
function backupRow(keyspace) {
    const at = Object.hasOwn(state.cluster.backups, keyspace.name) && state.cluster.backups[keyspace.name], age = state.cluster.now_ms - at;
    const isKnown = keyspace.written != null && keyspace.counted_ago_ms == null;
    if (!at) return [keyspace.name, isKnown ? make("span", { class: "warn" }, "none on record") : quiet(UNKNOWN), ""];
    return [keyspace.name, make("span", { class: age > BACKUP_OLD_MS ? "warn" : null }, `${isKnown ? "" : "at most "}${time(age)} old`), moment(at)];
}

function showRehearsal({ offered, begun_ago_ms: ago, passed, output }) {
    if (!offered) return [toType("kv backup rehearse PLACE"), make("p", { class: "quiet" }, "For a button, name that command as rehearse_command in this node's configuration.")];
    const runs = ago != null && passed == null;
    const begin = () => confirm("Rehearse the newest backup? It takes as much room as its largest keyspace.") && busy(() => loadRehearsal(true));
    return [make("button", { class: "main", onclick: begin, disabled: runs }, "Rehearse the newest"),
        ago != null && make("p", { class: runs ? null : passed ? "good" : "bad" }, `The rehearsal of ${time(ago)} ago ${runs ? "is under way" : passed ? "has passed" : "has failed"}.`),
        output !== "" && make("pre", { tabindex: 0 }, output)];
}

function showBackups() {
    return [table(["Keyspace", "Last whole backup", "As of"], state.cluster.keyspaces.map(backupRow)), make("p", {}, "To make one: ", toType("kv backup create PLACE")),
        state.rehearsal && [make("h2", {}, "Rehearsal"), make("p", {}, "It restores the newest backup under another name, compares it, and deletes it again."), showRehearsal(state.rehearsal)]];
}
