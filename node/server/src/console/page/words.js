// Times, sizes, counts, keys and commands in words.

function time(ms) {
    if (ms == null) return "";
    const steps = [[1000, "ms", 1], [60_000, "s", 1000], [3_600_000, "min", 60_000], [86_400_000, "h", 3_600_000]];
    const [, unit, size] = steps.find(([most]) => Math.abs(ms) < most) ?? [0, "days", 86_400_000];
    const count = ms / size;
    return `${Math.abs(count) < 10 && unit !== "ms" ? count.toFixed(1) : Math.round(count)} ${unit}`;
}

function size(bytes) {
    const units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let count = bytes, unit = 0;
    while (count >= 1024 && unit < units.length - 1) { count /= 1024; unit += 1; }
    return `${count < 10 && unit > 0 ? count.toFixed(1) : Math.round(count)} ${units[unit]}`;
}

const UNKNOWN = "unknown";
const number = (count) => count == null ? UNKNOWN : count.toLocaleString("en");

const several = (count, thing) => `${number(count)} ${thing}${count === 1 ? "" : "s"}`;
const clock = (ms) => new Date(ms).toISOString().slice(11, 19);
const moment = (ms) => `${new Date(ms).toISOString().slice(0, 10)} ${clock(ms)} UTC`;

// Bytes travel as base64, and are worked on as a text of one letter for each.
const bytesOf = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

function textOf(bytes) {
    try {
        return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
    } catch {
        return null;
    }
}

function keyText(bytes) {
    const escaped = (byte) => `\\x${hex(byte)}`;
    return textOf(bytes)?.replace(/[\0-\x1f\x7f]/g, escaped) ?? bytes.replace(/[^ -~]/g, escaped);
}

// The same on a terminal.
const quoted = (word) => /^[\w./:=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
const command = (...words) => words.map(quoted).join(" ");

function keyWords(bytes) {
    const text = textOf(bytes);
    return text !== keyText(bytes) ? ["--key-base64", btoa(bytes)] : text.startsWith("-") ? ["--", text] : [text];
}
