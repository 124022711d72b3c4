"use strict";

/* The key browser of `kvcli local`. It reads only when it is asked to: its reads count in the charts.
   What it reads is no part of the timeline, so no recording has it. */

const REREAD_MS = 2000; // after an outage

class KeyBrowser {
  /* `post` sends a request to the server. */
  constructor(post) {
    this.post = post;
    this.reading = null; // Aborts the latest request.
    byId("keys-form").onsubmit = event => {
      event.preventDefault();
      this.read(byId("prefix").value, [""]);
    };
  }

  show(isShown) {
    byId("keys-panel").hidden = !isShown;
    if (isShown && !this.reading) this.read("", [""]);
  }

  /* The server or the secret is another one. */
  restart() {
    if (this.reading) this.read(byId("prefix").value, [""]);
  }

  /* `starts` says where the wanted page begins, after those of all pages before it. */
  async read(prefix, starts) {
    clearTimeout(this.timer);
    this.reading?.abort();
    const { signal } = (this.reading = new AbortController());
    draw(byId("keys-note"), "Reading…");
    const { answer, trouble, isRefused } = await this.post("keys", { prefix, start: starts.at(-1) }, signal);
    if (signal.aborted) return;
    if (trouble && !isRefused) this.timer = setTimeout(() => this.read(prefix, starts), REREAD_MS);

    const { keys, next } = answer ?? { keys: [] };
    const button = (text, to) => element("button", { disabled: !to, onclick: () => this.read(prefix, to) }, text);
    draw(byId("keys-trouble"), trouble);
    draw(byId("keys-note"), answer &&
      `Page ${starts.length}: ${counted(keys.length, "key")}, as of ${new Date().toLocaleTimeString("en-GB")}`);
    draw(byId("keys-buttons"),
      button("Refresh", starts),
      button("Previous", starts.length > 1 && starts.slice(0, -1)),
      button("Next", next && [...starts, next]));
    drawTable("keys", ["Key", "Value", "TTL", "Lock holder", "Size", "Version"], keys.map(lineOfKey));
  }
}

function lineOfKey({ key, value, version, ttl_seconds, holder }) {
  return element("tr", { key: `${key.is_binary} ${key.text}` },
    element("th", { scope: "row", class: "data" }, folded(key)),
    element("td", { class: "data" }, folded(value)),
    element("td", { "data-title": "TTL" }, ttl_seconds !== null && period(Math.ceil(ttl_seconds))),
    element("td", { "data-title": "held by", class: "holder" }, holder),
    element("td", byteCount(value.bytes)),
    element("td", { "data-title": "version" }, version));
}
