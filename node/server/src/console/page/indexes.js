// The page Indexes: the secondary indexes of a keyspace with the progress of their builds, and one page of a query.

// `pages`: the cursor of each page, up to the one that is shown.
const search = { index: "", pages: [""] };

const indexesOf = (keyspace) => state.sizes?.keyspaces.find(({ name }) => name === keyspace)?.indexes ?? [];

async function runQuery(request, pages = [""]) {
    search.pages = pages;
    forget("query");
    await busy(() => load("query", "query", { ...request, from: pages.at(-1) }));
}

// An empty box leaves its field open, so only the leading fields can have values.
function submitQuery(index, boxes) {
    const values = index.fields.map((_, at) => boxes[`field${at}`].value), equal = values.filter(Boolean);
    if (equal.some((_, at) => !values[at])) return notice("Fill in the fields from the first one on, without a gap.", { isBad: true });

    const [tag, start, end] = [boxes.tag, boxes.start, boxes.end].map((box) => box?.value || null), order = boxes.order.value;
    return runQuery({ keyspace: state.keyspace, index: index.name, tag, equal, start, end, descending: order === "descending", invalid: order === "invalid" });
}

function queryForm(indexes) {
    const index = indexes.find(({ name }) => name === search.index) ?? indexes[0];
    const box = (label, name) => make("label", { key: `${index.name} ${name}` }, label, make("input", { name, autocomplete: "off" }));
    const choose = (name) => { search.index = name; forget("query"); show(); };
    const orders = [["ascending", "matches, ascending"], ["descending", "matches, descending"], ["invalid", "keys that cannot be indexed"]];
    return form((boxes) => submitQuery(index, boxes), choice("Index", indexes.map(({ name }) => [name, name]), index.name, choose),
        index.prefix.includes("{*}") && box("Hash tag", "tag"), index.fields.map((field, at) => box(field, `field${at}`)),
        box("Next field from", "start"), box("Next field before", "end"),
        make("label", {}, "List", make("select", { name: "order" }, orders.map(([value, words]) => make("option", { key: value, value }, words)))),
        make("button", { class: "main", type: "submit" }, "Query"));
}

function showMatches({ entries, next, of }) {
    const browseKey = (key) => { Object.assign(browse, { prefix: key, pages: [""], key }); forget("keys", "key"); open("Browse"); };
    const preview = ({ deleted, value }) => make("div", {}, deleted ? make("em", {}, "deleted") : make("code", {}, value.text ?? size(value.bytes), value.cut && "…"));
    const rows = entries.map(({ id, versions }) => [make("button", { key: id, onclick: () => browseKey(atob(id)) }, make("bdi", {}, keyText(atob(id)))),
        make("div", {}, versions.length > 1 && make("span", { class: "warn" }, `${versions.length} versions`), versions.map(preview))]);
    return [rows.length ? table(["Key", "Value"], rows) : make("p", {}, next || of.from ? "No keys on this page." : "No key matches."),
        of.from !== "" && make("button", { onclick: () => runQuery(of, search.pages.slice(0, -1)) }, "Previous"), " ",
        Boolean(next) && make("button", { onclick: () => runQuery(of, [...search.pages, next]) }, "Next")];
}

function showIndexes() {
    const indexes = indexesOf(state.keyspace);
    const rows = indexes.map((index) => [index.name, index.prefix, index.fields.join(" "), { number: number(index.entries) }, { number: size(index.bytes) }, index.state]);
    const example = command("kv", "-k", state.keyspace, "index", "create", "by-status", "--prefix", "ticket/", "--field", "status:text");
    return [form(null, keyspaceField((keyspace) => `indexes: ${state.sizes ? indexesOf(keyspace.name).length : UNKNOWN}`)),
        indexes.length ? [table(["Index", "Prefix", "Fields", "Entries", "Size", "State"], rows), queryForm(indexes), make("div", { id: "matches" }, state.query && showMatches(state.query))] :
            state.sizes && make("p", {}, "This keyspace has no index. To create one: ", toType(example))];
}
