"use strict";

/* The queues of `kvcli local`, and the first jobs of one. Like the key browser, it reads only when it is asked to. */

const JOB_STATES = ["waiting", "delayed", "running", "dead"];

class QueueBrowser {
  /* `post` sends a request to the server. */
  constructor(post) {
    this.post = post;
    this.reading = null; // Aborts the latest request.
    this.chosen = {};
    byId("queues-refresh").onclick = () => this.read(this.chosen);
  }

  show(isShown) {
    byId("queues-panel").hidden = !isShown;
    if (isShown && !this.reading) this.read({});
  }

  /* `chosen` has the `address` of a queue and a `state` of its jobs. Without them: all jobs of the first queue. */
  async read(chosen) {
    this.reading?.abort();
    const { signal } = (this.reading = new AbortController());
    draw(byId("queues-note"), "Reading…");
    const listing = await this.post("queues", {}, signal);
    const queues = listing.answer?.queues ?? [];
    const queue = queues.find(each => each.address === chosen.address) ?? queues[0];
    const wanted = { address: queue?.address, state: chosen.state ?? "" };
    const { answer, trouble } = queue ? await this.post("jobs", wanted, signal) : { trouble: listing.trouble };
    if (signal.aborted) return;

    this.chosen = chosen;
    draw(byId("queues-trouble"), trouble);
    draw(byId("queues-note"), listing.answer &&
      `${counted(queues.length, "queue")}, as of ${new Date().toLocaleTimeString("en-GB")}`);
    drawTable("queues", ["Queue", ...JOB_STATES.map(capitalized), "Oldest", "Retrying"], queues.map(each => this.lineOfQueue(each, wanted)));
    draw(byId("jobs-note"), answer && [
      `${answer.has_more ? "The first " : ""}${counted(answer.jobs.length, `${wanted.state} job`.trim())} of `,
      element("code", shortened(queue.name.text, LINE_LETTERS_MAX)),
      answer.has_more && ". kvcli queue show prints more."]);
    drawTable("jobs", ["Job", "State", "Attempts", "Value", "Last error", "Times"], (answer?.jobs ?? []).map(lineOfJob));
  }

  lineOfQueue(queue, wanted) {
    const { address, name, prefix, waiting, oldest_seconds, retrying, failures_max } = queue;
    const button = (state, text) => element("button", {
      "aria-pressed": String(address === wanted.address && state === wanted.state),
      title: `Show ${state ? `the ${state}` : "all"} jobs`,
      onclick: () => this.read({ address, state }),
    }, text);
    return element("tr", { key: address },
      element("th", { scope: "row", class: "data" },
        button("", element("code", shortened(name.text, LINE_LETTERS_MAX))),
        prefix.bytes > 0 && element("small", " prefix ", element("code", shortened(prefix.text, LINE_LETTERS_MAX)))),
      JOB_STATES.map(state => element("td", { "data-title": state }, button(state, withCommas(queue[state])))),
      element("td", { "data-title": "oldest" }, waiting > 0 && period(oldest_seconds)),
      element("td", { "data-title": "retrying" }, retrying > 0 && `${withCommas(retrying)}, after up to ${counted(failures_max, "failure")}`));
  }
}

function lineOfJob(job) {
  const { id, state, attempts, value, error, worker } = job;
  const times = ["put", "due", "started", "failed"].filter(name => job[`${name}_at`] !== null);
  return element("tr", { key: `${state} ${id.text}` },
    element("th", { scope: "row", class: "data id" }, folded(id)),
    element("td", { class: state === "dead" && "away" }, state),
    element("td", { "data-title": "attempts" }, attempts),
    element("td", { class: "data" }, folded(value)),
    element("td", { class: "data" }, error && element("div", folded(error)),
      worker && element("small", "last worker: ", folded(worker))),
    element("td", times.map(name =>
      element("div", element("small", `${name} `), new Date(1000 * job[`${name}_at`]).toLocaleString("en-GB")))));
}
