// The page Conflicts: versions side by side, and ways to one.

const loadConflicts = (from = "") => load("conflicts", "conflicts", { keyspace: state.keyspace, from });

const settle = (keyspace, items, words) => busy(async () => {
    const { items: done } = await ask("settle", { keyspace, items });
    const failed = done.filter((item) => !item.done);
    await PAGES[state.tab].load?.();
    notice(failed.length ? `${done.length - failed.length} resolved, ${failed.length} failed: ${failed[0].message}` : `Resolved: ${words}`, { isBad: failed.length > 0 });
});

const oldestFirst = (versions) => [...versions].sort((one, other) => one.written_at_ms - other.written_at_ms);
const some = (names) => names.slice(0, PATHS_SHOWN).join(", ") + (names.length > PATHS_SHOWN ? ` and ${names.length - PATHS_SHOWN} more` : "");

function keepAll(versions, write) {
    const values = oldestFirst(versions).map((version) => version.json);
    const keep = () => {
        const dropped = [], text = jsonText(united(values, dropped));
        const cost = dropped.length ? `Where a field has several values, the newest is kept. These values will be discarded: ${some(dropped)}.` : "No value will be discarded.";
        if (confirm(`Merge the items and fields of all versions? ${cost}\n\n${text.slice(0, 600)}${text.length > 600 ? " …" : ""}`)) write(text, "now has the items and fields of all versions");
    };
    return (areLists(values) || areMaps(values)) && make("button", { onclick: keep }, versions.length === 2 ? "Keep both" : "Keep all");
}

function ownValue(key, versions, write) {
    const source = versions.find((version) => version.value.text && !version.value.cut)?.value.text ?? "";
    const submit = ({ value: box }) => (source || box.isTouched ? write(written(box.value, source), "now has the value that you entered") : notice("Enter a value first.", { isBad: true }));
    const box = make("textarea", { name: "value", "aria-label": `New value for ${key}`, initial: source, oninput: ({ target }) => { target.isTouched = true; } });
    return make("details", {}, make("summary", {}, "Enter a new value"), form(submit, box, make("button", { type: "submit" }, "Resolve with this value")));
}

function conflictCard(keyspace, { id, context, versions }) {
    const key = keyText(atob(id)), paths = compared(versions);
    const keep = (version) => {
        const line = command("kv", "-k", keyspace, "resolve", "--choose", version.dot, ...keyWords(atob(id)));
        return make("button", { title: line, onclick: () => settle(keyspace, [{ id, context, choose: version.dot }], line) }, version.deleted ? "Keep it deleted" : "Keep this");
    };
    const write = (value, words) => settle(keyspace, [{ id, context, value }], `${key} ${words}`);
    const isCut = state.tab === "Conflicts" && versions.some((version) => version.value.cut);
    return make("section", { class: "conflict", "aria-label": key, key: `${id} ${context}` }, make("code", { dir: "auto" }, key),
        paths && make("p", {}, paths.length ? ["The versions differ in ", make("code", {}, some(paths) || "their JSON type")] : "The versions differ only in formatting."),
        make("div", { class: "versions" }, versions.map((version) => versionCard(version, state.me.write && keep(version)))),
        isCut && make("button", { onclick: () => { browse.key = atob(id); open("Browse"); } }, "Show full values"),
        state.me.write && [keepAll(versions, write), ownValue(key, versions, write)]);
}

// What keeping the newest of each would cost.
function droppedByNewest(entries) {
    const dropped = entries.flatMap((entry) => oldestFirst(entry.versions).slice(0, -1));
    const zones = [...new Set(dropped.map((version) => version.zone))].map((zone) => `${dropped.filter((version) => version.zone === zone).length} from ${zone}`);
    const deleted = entries.filter((entry) => oldestFirst(entry.versions).at(-1).deleted).length;
    const bytes = Charts.sum(dropped.map((version) => version.value.bytes));
    return `This discards ${several(dropped.length, "older version")} (${size(bytes)}) of ${several(entries.length, "key")}: ${zones.join(", ")}.` +
        (deleted ? ` It deletes ${several(deleted, "key")} whose newest version is a delete.` : "");
}

function keepNewest({ entries, of }) {
    const items = entries.map(({ id, context, versions }) => ({ id, context, choose: oldestFirst(versions).at(-1).dot }));
    const keep = () => confirm(`Keep only the newest version of each key on this page? ${droppedByNewest(entries)}`) && settle(of.keyspace, items, `kept the newest version of ${several(items.length, "key")}`);
    return make("p", {}, make("button", { onclick: keep }, "Keep the newest version of each key"), " ", quiet(droppedByNewest(entries)));
}

// That a page is empty says nothing of the next one, nor of other keyspaces.
function withoutConflicts(from, next) {
    if (next) return make("p", {}, "No conflicts on this page. There are more keys to check.");
    const others = state.cluster.keyspaces.filter((keyspace) => keyspace.name !== state.keyspace && keyspace.conflicts !== 0);
    const open = others.map((keyspace) => `${keyspace.name}: ${counted(keyspace, keyspace.conflicts)}`);
    const here = from ? `No other key in keyspace ${state.keyspace} is in conflict.` : `No key in keyspace ${state.keyspace} is in conflict.`;
    return make("p", {}, open.length ? `${here} Conflicts in other keyspaces: ${open.join("; ")}.` : here);
}

function showConflicts() {
    const page = state.conflicts;
    const field = form(null, keyspaceField((keyspace) => `in conflict: ${counted(keyspace, keyspace.conflicts)}`));
    if (!page) return [field];
    page.cards ??= page.entries.map((entry) => conflictCard(page.of.keyspace, entry));
    return [field, page.entries.length ? [state.me.write && keepNewest(page), page.cards] : withoutConflicts(page.of.from, page.next),
        page.next !== "" && make("button", { onclick: () => busy(() => loadConflicts(page.next)) }, "Next page")];
}
