"use strict";

/* What the dashboards of the cluster and of the queues share. */

const byId = id => document.getElementById(id);

/* Gives the `answer`, or the `trouble` as a text. The secret is in the address that `kvcli` has printed. */
async function post(path, fields, signal) {
  const headers = { "Content-Type": "application/json", "X-Kvtwist-Secret": location.hash.slice(1) };
  try {
    const reply = await fetch(path, { method: "POST", headers, body: JSON.stringify(fields), signal });
    const text = await reply.text();
    return reply.ok ? { answer: text && JSON.parse(text) } : { trouble: text || reply.statusText, isRefused: reply.status < 500 };
  } catch {
    return { trouble: "The server does not answer. Check that kvcli still runs." };
  }
}

/* Shows what came of a button, at a fixed place in the window. Without `content`, the notice goes. */
function notify(id, content) {
  draw(byId(id), content && [
    element("span", content), element("button", { class: "link", onclick: () => notify(id) }, "Close")]);
}

const DOUBLE_CLICK_MS = 500;
let actedAt = -Infinity;

/* The handler of a button that changes something. It ignores the second click of a double click: by then,
   another button can be under the pointer. A hand that slips makes two single clicks, so the time counts too. */
const onSingleClick = action => ({ detail: clicks, timeStamp }) => {
  if (clicks > 1 || (clicks === 1 && timeStamp - actedAt < DOUBLE_CLICK_MS)) return;
  actedAt = timeStamp;
  action();
};

byId("theme").onclick = () => {
  const root = document.documentElement;
  const now = root.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
  root.dataset.theme = now === "dark" ? "light" : "dark";
};

const ICONS = {
  __proto__: null,
  good: ["M9 1a8 8 0 1 0 0 16A8 8 0 1 0 9 1", "m5.5 9.3 2.4 2.4 4.6-5"],
  warn: ["M9 1.5 17.3 16H.7z", "M9 6.5v4.2M9 13.2v.1"],
  bad: ["M5.5 1h7L17 5.5v7L12.5 17h-7L1 12.5v-7z", "m6 6 6 6m0-6-6 6"],
  info: ["M9 3a6 6 0 1 0 0 12A6 6 0 1 0 9 3", ""],
  act: ["M4 2.5 14.5 9 9.7 10.2 12 15l-2 1-2.3-4.8L4 14z", ""],
};

function icon(level) {
  const [shape, sign] = ICONS[level] ?? ICONS.info;
  return element("svg", { class: `icon ${level}`, viewBox: "0 0 18 18", "aria-hidden": "true" },
    element("path", { class: "shape", d: shape }), element("path", { class: "sign", d: sign }));
}

/* -- Words ----------------------------------------------------------------------------------------------- */

const withCommas = number => Math.round(number).toLocaleString("en");
const counted = (number, one, many = `${one}s`) => `${withCommas(number)} ${number === 1 ? one : many}`;
const copyCount = number => counted(number, "replica", "replicas");
const capitalized = text => text[0].toUpperCase() + text.slice(1);

function listed(names) {
  return names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`;
}

function duration(ms) {
  if (ms === undefined || ms === null) return "–";
  if (ms < 10) return `${ms.toFixed(1)} ms`;
  return ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}

/* In its two largest units: "3 h 5 min". */
function period(seconds) {
  const parts = [[seconds / 86400, "d"], [(seconds / 3600) % 24, "h"], [(seconds / 60) % 60, "min"], [seconds % 60, "s"]];
  const first = parts.findIndex(([number]) => number >= 1);
  const shown = parts.slice(first, first + 2).filter(([number]) => number >= 1);
  return shown.map(([number, unit]) => `${Math.floor(number)} ${unit}`).join(" ") || "0 s";
}

function byteCount(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10)), number = bytes / 1024 ** power;
  return `${number.toFixed(power && number < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const shortened = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

/* -- Tables ---------------------------------------------------------------------------------------------- */

const LINE_LETTERS_MAX = 48;

function drawTable(id, titles, lines) {
  draw(byId(id), lines.length > 0 && [
    element("thead", element("tr", titles.map(title => element("th", { scope: "col" }, title)))),
    element("tbody", lines),
  ]);
}

/* A key or a value. A long one unfolds. */
function folded({ text, bytes, is_binary, is_cut }) {
  const kind = (is_binary || !bytes) && element("small", is_binary ? "binary " : "empty");
  if (text.length <= LINE_LETTERS_MAX && !text.includes("\n")) return [kind, element("code", text)];
  return element("details",
    element("summary", kind, element("code", shortened(text, LINE_LETTERS_MAX))),
    element("code", text),
    is_cut && element("small", " … kvcli prints all of it."));
}
