// One key of the page Browse: what it holds, which zones have it, and changing it.

// What this zone has comes at once; other zones take their time.
async function loadKey() {
    const of = { keyspace: state.keyspace, id: btoa(browse.key) };
    forget("holders");
    if (await load("key", "versions", of)) busy(() => load("holders", "versions", { ...of, everywhere: true }));
}

const edit = (asked, words, mayUndo = true) => busy(async () => {
    const undo = await ask("edit", asked);
    notice(words, { undo: mayUndo && (() => edit(undo, "Undone.", false)) });
    await loadBrowse();
});

function holders() {
    if (!state.holders) return null;
    const { asked, versions } = state.holders;
    if (!asked.length) return make("p", { class: "quiet" }, `Read from ${state.cluster.zone} only. The state of this key in other zones is not shown.`);
    const silent = (keyspaceNamed(state.keyspace)?.zones ?? []).filter((zone) => !asked.includes(zone));
    const held = versions.map((version) => `The ${version.deleted ? "tombstone" : "version"} written in ${version.zone} at ${clock(version.written_at_ms)} UTC is on disk in ${version.held_by.join(", ")}. `);
    return make("p", { class: "quiet" }, held, silent.length > 0 && `The state of this key in ${silent.join(", ")} is unknown.`);
}

function editor({ of, dots }, version) {
    if (version?.collection) return make("div", { class: "editor" }, toType(command("kv", "-k", of.keyspace, version.collection.type, "get", ...keyWords(atob(of.id)))));
    const key = keyText(atob(of.id)), isWritable = !version || (isText(version.value) && !version.value.cut && !version.map), source = version?.value.text ?? "";
    const put = ({ value: box }) => {
        const text = written(box.value, source);
        if (version?.json && !parsed(text) && !confirm("The edited value is no longer valid JSON. Save it anyway?")) return;
        edit({ ...of, dots, value: btoa(bytesOf(text)) }, `${key} was written.`);
    };
    const box = () => form(put, make("textarea", { name: "value", "aria-label": `Value of ${key}`, initial: source }),
        make("button", { class: "main", type: "submit" }, "Save"), version?.expires_in_ms != null && quiet("The key keeps its expiry time."));
    return make("div", { key: `editor ${dots}`, class: "editor" }, isWritable && folded(version ? "Edit" : "Create this key", !version, box),
        version?.map && toType(command("kv", "-k", of.keyspace, "map", "put", ...keyWords(atob(of.id)), "FIELD", "VALUE")),
        version && make("button", { onclick: () => edit({ ...of, dots, value: null }, `${key} was deleted.`) }, "Delete"));
}

function keyView(told) {
    const { of, versions, found } = told;
    if (found && versions.length > 1) return conflictCard(of.keyspace, { ...told, id: of.id });
    compared(versions);
    return [found ? versionCard(versions[0]) : make("p", {}, `This key does not exist in ${state.cluster.zone}.`), state.me.write && editor(told, found ? versions[0] : null)];
}

function showKey() {
    const told = state.key;
    if (told) told.view ??= keyView(told);
    return make("section", { id: "key", key: browse.key, "aria-label": "Key details" }, make("h2", { dir: "auto" }, keyText(browse.key)),
        told?.may_be_old && mayBeOld(), told?.view, holders(), toType(command("kv", "-k", state.keyspace, "explain", ...keyWords(browse.key))));
}
