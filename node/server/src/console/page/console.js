// The pages, and what keeps them current. Each shows what `state` has; `load` asks for what it needs beside the cluster.

const LOOK_MS = 1000, LOOK_TIMEOUT_MS = 3000;

const PAGES = {
    Zones: { show: showZones },
    "Last hour": { show: showHour, load: loadHour, isDue: () => Date.now() - hour.askedAt > 10_000 },
    Top: { show: showTop, load: loadUsage("top"), isDue: isUsageDue },
    "Slow requests": { show: showSlowRequests, load: loadUsage("slow"), isDue: isUsageDue },
    Browse: { show: showBrowse, load: loadBrowse },
    Indexes: { show: showIndexes, load: loadUsage("sizes"), isDue: isUsageDue },
    Conflicts: { show: showConflicts, load: loadConflicts },
    Keyspaces: { show: showKeyspaces, load: loadUsage("sizes"), isDue: isUsageDue },
    Backups: { show: showBackups, load: loadRehearsal, isDue: () => true },
    Node: { show: showNode, hasNoTab: true },
};

function showHeader() {
    const tab = (name) => make("button", { "aria-current": name === state.tab && "page", onclick: () => open(name) }, name);
    const goodbye = () => busy(async () => { await ask("leave"); leave("You have logged out."); });
    return [make("h1", {}, state.cluster ? `Meridian: ${state.cluster.cluster}` : "Meridian"),
        state.cluster && make("nav", { "aria-label": "Pages" }, Object.keys(PAGES).filter((name) => !PAGES[name].hasNoTab).map(tab)),
        state.me && make("p", { id: "who" }, `${state.me.who} `, make("button", { onclick: goodbye }, "Log out"))];
}

function show() {
    const { text, isBad, undo } = state.notice;
    const page = state.cluster ? [make("h2", { class: "unseen" }, state.tab), PAGES[state.tab].show()] : !state.me && state.hasStarted && showDoor();
    render(by("header"), showHeader());
    render(by("main"), state.cluster && showHeadline(), make("div", { key: state.cluster ? state.tab : "door" }, page),
        make("p", { id: "notice", role: "status", class: isBad ? "bad" : null }, state.waits > 0 && make("span", { class: "spinner", role: "img", "aria-label": "Working" }),
            text || null, undo && make("button", { onclick: undo }, "Undo")));
    Charts.drawAll();
    writeAddress();
}

function open(tab) {
    Object.assign(state, { tab, notice: {} });
    return busy(async () => PAGES[tab].load?.());
}

async function see() {
    const cluster = await ask("cluster", {}, LOOK_TIMEOUT_MS);
    if (!state.me) return;
    // Two looks within a second have one answer.
    if (state.cluster && Date.now() - state.at > LOOK_MS) state.before = { cluster: state.cluster, at: state.at };
    Object.assign(state, { cluster, at: Date.now(), isStale: false });
    if (!keyspaceNamed(state.keyspace)) chooseKeyspace(cluster.keyspaces[0]?.name ?? "default");
    if (!keyspaceNamed(hour.keyspace)) hour.keyspace = "";
    if (!keyspaceNamed(usage.keyspace)) usage.keyspace = "";
}

async function look() {
    try {
        if (!state.me || document.hidden) return;
        await see();
        if (PAGES[state.tab].isDue?.()) PAGES[state.tab].load().then(show, (error) => notice(error.message, { isBad: true }));
    } catch {
        state.isStale = true;
    } finally {
        setTimeout(look, LOOK_MS);
        show();
    }
}

async function start() {
    await followAddress();
    state.hasStarted = true;
    look();
}

start();
