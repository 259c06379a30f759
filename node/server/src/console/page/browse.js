// The page Browse: keys as a tree by / and :, one page of one folder at a time.

// `pages`: where each page begins, up to the one that is shown.
const browse = { prefix: "", pages: [""], key: null };

const loadKeys = () => load("keys", "keys", { keyspace: state.keyspace, prefix: btoa(browse.prefix), from: browse.pages.at(-1) });
const loadBrowse = () => Promise.all([loadKeys(), browse.key && loadKey()]);
const mayBeOld = () => make("p", { class: "warn" }, "This data was read from a mirror or a single replica and may be stale.");

async function turnTo(prefix, pages = [""]) {
    Object.assign(browse, { prefix, pages });
    await busy(loadKeys);
    // The button that led here may be gone.
    if (document.activeElement === document.body) by("names")?.focus();
}

async function openKey(key) {
    browse.key = key;
    forget("key");
    await busy(loadKey);
    by("key")?.scrollIntoView({ block: "nearest" });
}

function crumbs(prefix) {
    const parts = prefix.match(/[^/:]*[/:]|[^/:]+/g) ?? [];
    const crumb = (words, count) => make("button", { dir: "auto", onclick: () => turnTo(parts.slice(0, count).join("")) }, words);
    return make("nav", { "aria-label": "Parent prefixes" }, crumb("All keys", 0), parts.map((part, at) => crumb(keyText(part), at + 1)));
}

function nameRow({ id, versions, type, bytes, expires_in_ms }, folder) {
    const name = atob(id), words = make("bdi", {}, keyText(name.slice(folder.length) || name));
    const button = versions === 0 ? make("button", { class: "folder", onclick: () => turnTo(name) }, words) :
        make("button", { "aria-current": name === browse.key && "true", onclick: () => openKey(name) }, words, versions > 1 && make("span", { class: "warn" }, ` ${versions} versions`));
    const facts = [type ? `${type}, ${size(bytes)}` : `type and size ${UNKNOWN}`, expires_in_ms == null ? "no TTL" : `TTL ${time(expires_in_ms)}`];
    return make("li", { key: id }, button, versions > 0 && make("span", { class: "quiet key-facts" }, facts.join(", ")));
}

function showNames({ names, next, of, may_be_old, only_allowed }) {
    const prefix = atob(of.prefix), folder = prefix.replace(/[^/:]*$/, ""), pages = browse.pages.slice(0, browse.pages.indexOf(of.from) + 1);
    return [crumbs(prefix), may_be_old && mayBeOld(), only_allowed && make("p", { class: "quiet" }, "You have permission to read these prefixes:"),
        names.length ? make("ul", {}, names.map((name) => nameRow(name, folder))) : make("p", {}, next || of.from ? "No keys on this page." : prefix ? "No key has this prefix." : "There are no keys."),
        of.from !== "" && make("button", { onclick: () => turnTo(prefix, pages.slice(0, -1)) }, "Previous"), " ",
        Boolean(next) && make("button", { onclick: () => turnTo(prefix, [...pages, next]) }, "Next")];
}

function showBrowse() {
    const find = async ({ key }) => {
        const typed = bytesOf(key.value);
        await turnTo(typed);
        if (state.keys?.names.some((name) => name.versions && atob(name.id) === typed)) openKey(typed);
    };
    const begin = ({ target: { form: { key } } }) => (key.value ? openKey(bytesOf(key.value)) : notice("Enter the name of the new key first.", { isBad: true }));
    return [form(find, keyspaceField((keyspace) => `keys: ${counted(keyspace, keyspace.keys)}`), make("label", {}, "Key or prefix", make("input", { name: "key", autocomplete: "off" })),
            make("button", { class: "main", type: "submit" }, "Find"), state.me.write && make("button", { onclick: begin }, "New key")),
        make("div", { class: "browse" }, make("div", { id: "names", tabindex: -1 }, state.keys && showNames(state.keys)), browse.key && showKey())];
}
