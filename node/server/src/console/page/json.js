// JSON values: where they differ, and several as one. Numbers and texts stay as they were written, as an id of 64 bits is no number of JavaScript.
// A value is a Map, an Array, or the text of anything else.

const JSON_DEPTH_MAX = 64;

// Nothing if it is no list or map, is too deep, or has a name twice.
function parsed(text) {
    if (!/^\s*[[{]/.test(text)) return null;
    try {
        JSON.parse(text);
        return nextValue(text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}]|[^\s,:[\]{}"]+/g).reverse(), JSON_DEPTH_MAX);
    } catch {
        return null;
    }
}

function nextValue(tokens, depth) {
    const first = tokens.pop(), end = { "[": "]", "{": "}" }[first];
    if (!end) return first;
    if (!depth) throw new Error("too deep");
    const parts = [];
    while (tokens.at(-1) !== end) parts.push(end === "]" ? nextValue(tokens, depth - 1) : [JSON.parse(tokens.pop()), nextValue(tokens, depth - 1)]);
    tokens.pop();
    if (end === "]") return parts;
    if (new Map(parts).size < parts.length) throw new Error("a name twice");
    return new Map(parts);
}

const areLists = (values) => values.every(Array.isArray);
const areMaps = (values) => values.every((value) => value instanceof Map);
const namesIn = (values) => [...new Set(values.flatMap((value) => [...value.keys()]))];
const partOf = (value, name) => (value instanceof Map ? value.get(name) : value[name]);
const pathTo = (path, name) => (/^[a-z_]\w*$/i.test(name) ? `${path}${path && "."}${name}` : `${path}[${JSON.stringify(name)}]`);

// `isSorted`: equal values are equal texts.
function jsonText(value, isSorted = false) {
    if (Array.isArray(value)) return `[${value.map((part) => jsonText(part, isSorted)).join(",")}]`;
    if (!(value instanceof Map)) return value;
    const fields = [...value].map(([name, part]) => `${JSON.stringify(name)}:${jsonText(part, isSorted)}`);
    return `{${(isSorted ? fields.sort() : fields).join(",")}}`;
}

// The paths at which not all are the same.
function differences(values, path = "") {
    if (!areLists(values) && !areMaps(values)) return values.every((value) => value === values[0]) ? [] : [path];
    return namesIn(values).flatMap((name) => differences(values.map((value) => partOf(value, name)), pathTo(path, name)));
}

// Each item as often as any of the lists has it.
function allItems(lists) {
    const items = new Map();
    for (const list of lists) {
        const seen = new Map();
        for (const item of list) {
            const text = jsonText(item, true);
            seen.set(text, (seen.get(text) ?? 0) + 1);
            items.set(`${seen.get(text)} ${text}`, item);
        }
    }
    return [...items.values()];
}

// All items and fields of values, oldest first. Where a field cannot hold both the newest stays, and `dropped` is told of the others.
function united(values, dropped, path = "") {
    if (areLists(values)) return allItems(values);
    if (areMaps(values)) {
        const having = (name) => values.filter((value) => value.has(name)).map((value) => value.get(name));
        return new Map(namesIn(values).map((name) => [name, united(having(name), dropped, pathTo(path, name))]));
    }
    const others = values.filter((value) => differences([value, values.at(-1)]).length);
    dropped.push(...others.map((value) => `${path} = ${jsonText(value).slice(0, 60)}`));
    return values.at(-1);
}
