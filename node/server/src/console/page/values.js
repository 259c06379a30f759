// Values by their kind. A picture is known by its first bytes, and none of these kinds can hold a script: SVG is text.

const PICTURES = [["png", /^\x89PNG\r\n\x1a\n/], ["jpeg", /^\xff\xd8\xff/], ["webp", /^RIFF[^]{4}WEBP/]];
const HEX_BYTES = 512, TEXT_LETTERS = 20_000, JSON_PARTS = 100, PATHS_SHOWN = 8;

// What is inside is made when it is first opened.
function folded(summary, isOpen, inside) {
    const fill = ({ target }) => target.open && render(target.lastChild, inside());
    return make("details", { open: isOpen, ontoggle: fill }, make("summary", {}, summary), isOpen ? make("div", {}, inside()) : make("div"));
}

// Open are the way to the first differences, and what is small.
function jsonView(value, marks, path = "", label = null) {
    const marked = (words) => (marks.all.has(path) ? make("mark", {}, words) : words);
    if (typeof value === "string") return make("div", {}, label, marked(value));
    const parts = [...value.entries()];
    const rows = (from) => [parts.slice(from, from + JSON_PARTS).map(([name, part]) => jsonView(part, marks, pathTo(path, name), quiet(`${name}: `))),
        from + JSON_PARTS < parts.length && folded(`${number(parts.length - from - JSON_PARTS)} more`, false, () => rows(from + JSON_PARTS))];
    const isOpen = !path || marks.isSmall || marks.first.some((mark) => mark.startsWith(path));
    return folded([label, marked(Array.isArray(value) ? `[${several(parts.length, "item")}]` : `{${several(parts.length, "field")}}`)], isOpen, () => rows(0));
}

// How long the common beginning and the common end of two lists are.
function inCommon(own, other) {
    let from = 0, end = 0;
    while (from < own.length && from < other.length && own[from] === other[from]) from += 1;
    while (end < own.length - from && end < other.length - from && own[own.length - 1 - end] === other[other.length - 1 - end]) end += 1;
    return [from, end];
}

// Marks what differs from another text.
function textView(text, other) {
    const own = [...text.slice(0, TEXT_LETTERS)];
    const [from, end] = inCommon(own, [...(other ?? text).slice(0, TEXT_LETTERS)]);
    const part = (begin, stop) => own.slice(begin, stop).join("");
    return make("pre", { dir: "auto", tabindex: 0 }, part(0, from), from + end < own.length && make("mark", {}, part(from, own.length - end)), part(own.length - end),
        text.length > TEXT_LETTERS && folded("Show the rest", false, () => text.slice(TEXT_LETTERS)));
}

const isText = (value) => value.text != null && !/[\0-\x08\x0e-\x1a]/.test(value.text);

// The name of its kind, and how it looks.
function valueView({ value, json, count, map }, paths, other) {
    if (value.bytes === 0) return ["empty", null];
    const marks = { all: new Set(paths), first: paths.slice(0, PATHS_SHOWN), isSmall: value.bytes < 300 };
    const mapKind = map && `map of ${several(map.fields, "field")}${map.lost ? ` (${several(map.lost, "conflicting older value")} retained, see kv map get --lost)` : ""}`;
    if (map && !json) return [mapKind, textView(value.text)];
    if (json) return [mapKind ?? "JSON", make("div", { class: "json" }, jsonView(json, marks))];
    if (/^-?\d{1,20}(\.\d{1,20})?$/.test(value.text)) return [count ? "counter" : "number", make("p", { class: "figure" }, value.text)];
    if (isText(value)) return ["text", textView(value.text, other)];
    const bytes = value.text == null ? atob(value.base64) : bytesOf(value.text);
    const [kind] = PICTURES.find(([, begins]) => !value.cut && begins.test(bytes)) ?? [];
    if (kind) return [`image (${kind})`, make("img", { src: `data:image/${kind};base64,${btoa(bytes)}`, alt: "The value as an image" })];
    return ["bytes", make("pre", { tabindex: 0 }, Array.from(bytes.slice(0, HEX_BYTES), hex).join(" "), value.bytes > HEX_BYTES && " …")];
}

// Gives each version its `json`, `kind` and `view`; says in which fields they differ, if all are JSON.
function compared(versions) {
    const live = versions.filter((version) => !version.deleted);
    for (const version of live) version.json = version.value.cut ? null : parsed(version.value.text);
    const paths = live.length > 1 && live.every((version) => version.json) ? differences(live.map((version) => version.json)) : null;
    live.forEach((version, at) => { [version.kind, version.view] = valueView(version, paths ?? [], live[at ? 0 : 1]?.value.text); });
    return paths;
}

function versionCard(version, ...more) {
    const { value, expires_in_ms: left } = version;
    const facts = `${version.kind}, ${size(value.bytes)}${value.cut ? ", truncated for display" : ""}; ${left == null ? "does not expire" : `expires in ${time(left)}`}`;
    return make("div", { class: "version", key: version.dot },
        make("strong", { title: version.dot }, `${version.zone}, ${moment(version.written_at_ms)}`),
        version.deleted ? make("em", {}, "deleted") : [version.view, quiet(facts)], ...more);
}

// What a text box holds, as bytes that go on from `source`. The box ends each line by LF: whatever nobody has touched stays as it was,
// and new lines end as the others do.
function written(edited, source) {
    const units = source.match(/\r\n|[^]/gu) ?? [];
    const isEnd = (unit) => ["\r\n", "\r", "\n"].includes(unit);
    const own = [...edited];
    const [from, end] = inCommon(own, units.map((unit) => (isEnd(unit) ? "\n" : unit)));
    const lineEnd = units.find(isEnd) ?? "\n";
    const added = own.slice(from, own.length - end).map((letter) => (letter === "\n" ? lineEnd : letter));
    return [...units.slice(0, from), ...added, ...units.slice(units.length - end)].join("");
}
