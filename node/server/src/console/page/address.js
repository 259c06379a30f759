// Keeps the URL in step with the current page, so that it can be shared. The state is in the fragment, which browsers send to no server.

const slug = (tab) => tab.toLowerCase().replace(" ", "-");

// A key is readable in the URL if it is text, and base64 otherwise.
const bytesParameter = (name, bytes) => !bytes ? {} : textOf(bytes) === null ? { [`${name}64`]: btoa(bytes) } : { [name]: textOf(bytes) };

function parameterBytes(parameters, name) {
    return parameters.has(`${name}64`) ? atob(parameters.get(`${name}64`)) : bytesOf(parameters.get(name) ?? "");
}

function pageParameters() {
    switch (state.tab) {
        case "Node": return { node: state.node };
        case "Last hour": return { ...(hour.keyspace && { keyspace: hour.keyspace }), minutes: hour.steps / 6 };
        case "Top": return { ...(usage.keyspace && { keyspace: usage.keyspace }), by: usage.by };
        case "Slow requests": return { ...(usage.keyspace && { keyspace: usage.keyspace }) };
        case "Browse": return { keyspace: state.keyspace, ...bytesParameter("prefix", browse.prefix), ...bytesParameter("key", browse.key) };
        case "Indexes":
        case "Conflicts": return { keyspace: state.keyspace };
        default: return {};
    }
}

// The fragment that the page has to show once the user is logged in, or null if it is being shown.
let requestedAddress = "";

function writeAddress() {
    if (!state.cluster || requestedAddress !== null) return;
    const parameters = new URLSearchParams({ page: slug(state.tab), ...pageParameters() });
    if (location.hash === `#${parameters}`) return;
    const isNewPage = ![null, parameters.get("page")].includes(new URLSearchParams(location.hash.slice(1)).get("page"));
    history[isNewPage ? "pushState" : "replaceState"](null, "", `/#${parameters}`);
}

// Opens the requested page. A page or keyspace that does not exist is an error, so that a link never shows other data than its sender saw.
async function openRequestedAddress() {
    const parameters = new URLSearchParams(requestedAddress ?? ""), keyspace = parameters.get("keyspace");
    const page = parameters.get("page") ?? "zones", tab = Object.keys(PAGES).find((name) => slug(name) === page);
    Object.assign(state, { tab: "Zones", notice: {} });
    requestedAddress = null;
    if (!tab) throw new Error(`The console has no page ${page}.`);
    if (keyspace && !keyspaceNamed(keyspace)) throw new Error(`Keyspace ${keyspace} does not exist.`);
    if (tab === "Last hour") {
        hour.keyspace = keyspace ?? "";
        hour.steps = SPANS.find(([steps]) => steps / 6 === Number(parameters.get("minutes")))?.[0] ?? hour.steps;
    } else if (tab === "Top" || tab === "Slow requests") {
        Object.assign(usage, { keyspace: keyspace ?? "", by: ORDERS.find((order) => order === parameters.get("by")) ?? usage.by });
    } else if (keyspace) {
        chooseKeyspace(keyspace);
    }
    if (tab === "Browse") Object.assign(browse, { prefix: parameterBytes(parameters, "prefix"), pages: [""], key: parameterBytes(parameters, "key") || null });
    Object.assign(state, { tab, node: parameters.get("node") });
    await PAGES[tab].load?.();
}

// Handles the fragment: a login link, or a page. A page that was requested before the login is opened after it.
function followAddress() {
    const fragment = location.hash.slice(1), link = new URLSearchParams(fragment).get("open");
    if (link) {
        history.replaceState(null, "", "/");
        return enter("open", { link });
    }
    requestedAddress = fragment;
    return busy(() => state.cluster ? openRequestedAddress() : begin().catch((error) => error.isStranger || Promise.reject(error)));
}

addEventListener("hashchange", followAddress);
