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
    if (!offered) return [toType("kv backup rehearse DEST"), make("p", { class: "quiet" }, "To run restore tests from this page, set rehearse_command to this command in the node's configuration file.")];
    const runs = ago != null && passed == null;
    const begin = () => confirm("Run a restore test of the newest backup? It needs as much free disk space as the largest keyspace in the backup.") && busy(() => loadRehearsal(true));
    return [make("button", { class: "main", onclick: begin, disabled: runs }, "Run restore test"),
        ago != null && make("p", { class: runs ? null : passed ? "good" : "bad" }, `The restore test that started ${time(ago)} ago ${runs ? "is running" : passed ? "has passed" : "has failed"}.`),
        output !== "" && make("pre", { tabindex: 0 }, output)];
}

function showBackups() {
    return [table(["Keyspace", "Last complete backup", "Data as of"], state.cluster.keyspaces.map(backupRow)), make("p", {}, "To create a backup, run ", toType("kv backup create DEST")),
        state.rehearsal && [make("h2", {}, "Restore test"), make("p", {}, "A restore test restores each keyspace of the newest backup under a temporary name, compares it with the backup, and deletes it again."), showRehearsal(state.rehearsal)]];
}
