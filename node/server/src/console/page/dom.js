// How the console's page changes in place. `make` describes an element, `render` brings those that are there up to a description, so no click,
// focus or selection is lost. Whatever comes from the cluster is put in as text, never as markup.
//
// Beside attributes and handlers: `key` tells an element from its neighbours, `initial` is what a field holds at first, and `holds` gives an
// element as the only child. The children of one that is described without any are left alone.
"use strict";

const by = (id) => document.getElementById(id);
const DRAWN = ["svg", "circle", "line", "text", "rect", "g"];

function make(name, { key, initial, holds, ...attributes } = {}, ...children) {
    if (name === "button") attributes.type ??= "button";
    return { name, key, initial, holds, attributes, children };
}

// Lists may be nested; each keeps its place however long it is, and so does what is left out.
function placed(shapes, path = "") {
    return shapes.flatMap((shape, at) => {
        if (Array.isArray(shape)) return placed(shape, `${path}${at}.`);
        return shape == null || shape === false ? [] : [[`${path}${shape.name} ${shape.key ?? at}`, shape]];
    });
}

function render(parent, ...shapes) {
    const wanted = new Map(placed(shapes));
    const there = new Map([...parent.childNodes].map((node) => [node.place, node]));
    for (const [place, node] of there) if (!wanted.has(place)) node.remove();
    let next = parent.firstChild;
    for (const [place, shape] of wanted) {
        const node = there.get(place) ?? Object.assign(created(shape), { place });
        if (node === next) next = next.nextSibling;
        else parent.insertBefore(node, next);
        if (shape.name) patch(node, shape);
        else patchText(node, String(shape));
    }
}

function created({ name, initial }) {
    if (!name) return document.createTextNode("");
    const element = DRAWN.includes(name) ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
    if (initial != null) element.value = initial;
    return element;
}

// Kept here: to ask for it makes the browser lay the page out.
let selected = null;
document.addEventListener("selectionchange", () => { selected = getSelection().isCollapsed ? null : getSelection().getRangeAt(0); });

// Figures stand still while they are selected; other words do not.
function patchText(node, text) {
    if (node.data === text) return;
    const words = (all) => all.replace(/[\d.,]+/g, "0");
    if (!selected?.intersectsNode(node) || words(node.data) !== words(text)) node.data = text;
}

function patch(element, shape) {
    if (element.renderedShape === shape) return;
    const before = element.renderedShape ?? make(shape.name, { type: false });
    element.renderedShape = shape;
    for (const name of Object.keys({ ...before.attributes, ...shape.attributes })) {
        const value = shape.attributes[name];
        if (value === before.attributes[name]) continue;
        if (typeof (value ?? before.attributes[name]) === "function") element[name] = value ?? null;
        else if (value == null || value === false) element.removeAttribute(name);
        else element.setAttribute(name, value === true ? "" : value);
    }
    if (shape.children.length || before.children.length) render(element, ...shape.children);
    if (shape.holds && element.firstChild !== shape.holds) element.replaceChildren(shape.holds);
}

const quiet = (...words) => make("span", { class: "quiet" }, ...words);

// A row is told from others by its first cells.
function table(heads, rows, naming = 1) {
    const cells = (row) => row.map((cell, at) => make("td", { "data-of": heads[at], class: cell?.number ? "number" : null }, cell?.number ?? cell));
    return make("div", { class: "wide" }, make("table", { class: "cards" },
        make("thead", {}, make("tr", {}, heads.map((head) => make("th", { scope: "col" }, head)))),
        make("tbody", {}, rows.map((row) => make("tr", { key: row.slice(0, naming).map((cell) => cell.key ?? cell).join(" ") }, cells(row))))));
}

// `options`: values with their words.
function choice(label, options, chosen, choose) {
    const shown = options.map(([value, words]) => make("option", { key: value, value, selected: value === chosen }, words));
    return make("label", {}, label, make("select", { onchange: (event) => choose(event.target.value) }, shown));
}

function form(submit, ...children) {
    return make("form", { onsubmit: (event) => { event.preventDefault(); submit?.(event.target.elements); } }, ...children);
}

// A page that came by plain HTTP has no clipboard: the line is selected in any case.
function toType(line) {
    const copy = ({ target }) => {
        getSelection().selectAllChildren(target.previousSibling);
        navigator.clipboard?.writeText(line).then(() => notice("Copied."), () => notice("The command is selected. Press Ctrl+C to copy it."));
    };
    return make("span", { class: "command" }, make("code", {}, line), make("button", { onclick: copy, "aria-label": `Copy ${line}` }, "Copy"));
}
