"use strict";

/* The lines of the queue dashboard's tables. Times are relative to the cluster's clock, `now`. */

const JOB_STATES = ["waiting", "delayed", "running", "dead"];

const total = (rows, field) => rows.reduce((sum, row) => sum + row[field], 0);
const cell = (title, ...children) => element("td", { "data-title": title }, ...children);
const code = text => element("code", text);
const nameOf = ({ name, prefix }) => [code(name.text), prefix.bytes > 0 && element("small", " prefix ", code(prefix.text))];
const countOf = (queue, state) => withCommas(queue[state]) + (queue.capped.includes(state) ? "+" : "");
const busySlots = workers => `${total(workers, "busy")} of ${total(workers, "slots")}`;

function meanTime(workers) {
  const attempts = total(workers, "finished") + total(workers, "failed");
  const seconds = total(workers, "job_seconds") / attempts;
  return attempts > 0 && (seconds < 60 ? duration(1000 * seconds) : period(seconds));
}

function relative(at, now) {
  return at > 0 && element("span", { title: new Date(1000 * at).toString() },
    at > now ? `in ${period(at - now)}` : `${period(now - at)} ago`);
}

/* The worst comes first. `facts` explains a warning, and `state` names the jobs that show its cause. */
const WARNINGS = {
  unserved: {
    level: "bad",
    title: "No worker listed",
    facts: () => ["jobs wait, and none is running"],
    state: () => "waiting",
  },
  failing: {
    level: "bad",
    title: "Failing",
    facts: queue => [
      queue.dead && `${countOf(queue, "dead")} dead letter${queue.dead > 1 ? "s" : ""}`,
      queue.retrying && `${counted(queue.retrying, "job")} retrying after ${queue.retrying > 1 && queue.failures_max > 1 ? "up to " : ""}${counted(queue.failures_max, "failure")}`,
      !queue.dead && !queue.retrying && "most attempts have failed"],
    state: queue => (queue.dead ? "dead" : queue.delayed ? "delayed" : ""),
  },
  slow: {
    level: "warn",
    title: "Slow",
    facts: ({ waiting, oldest_seconds, workers, longest_seconds }) => [
      waiting && `a job has waited ${period(oldest_seconds)}`,
      longest_seconds >= 60 ? `a job has run for ${period(longest_seconds)}` : meanTime(workers) && `the handler takes ${meanTime(workers)}`],
    state: () => "", // Running jobs come first anyway, and a search for them reads the whole queue.
  },
  overdue: {
    level: "warn",
    title: "Schedule overdue",
    facts: () => ["no process runs it"],
    state: () => "",
  },
};

const QUEUE_TITLES = ["Queue", "Status", ...JOB_STATES.map(capitalized), "Oldest", "Busy slots", "Mean time"];

function lineOfQueue(queue, isChosen, choose) {
  const { address, warnings, workers } = queue;
  const button = (look, state, text) => element("button", { class: look, onclick: () => choose(address, state) }, text);
  const status = warnings.map(name => {
    const { level, title, facts, state } = WARNINGS[name];
    return element("div", button(`pill ${level} ${name}`, state(queue), title), element("small", facts(queue).filter(Boolean).join("; ")));
  });
  return element("tr", { key: address, class: isChosen && "chosen" },
    element("th", { scope: "row", class: "data" }, button("plain", "", nameOf(queue))),
    element("td", { class: "data" }, status.length ? status : element("span", { class: "fine" }, queue.running || queue.waiting ? "Active" : "Idle")),
    JOB_STATES.map(state => cell(state, button(queue[state] ? "plain" : "plain zero", state, countOf(queue, state)))),
    cell("oldest", queue.waiting > 0 && period(queue.oldest_seconds)),
    cell("busy slots", workers.length ? busySlots(workers) : element("small", "none listed")),
    cell("mean time", meanTime(workers)));
}

const JOB_TITLES = ["Job", "State", "Time", "Attempts", "Value", "Worker", "Last error", ""];

function linesOfJob(job, now, isOpen, change) {
  const { exact_id, state, error, worker, progress, traceback } = job;
  const event = { running: "started", dead: "failed" }[state] ?? "due";
  const button = (what, text) => element("button", { key: what, class: what, onclick: onSingleClick(() => change(what, job)) }, text);
  return [
    element("tr", { key: `job ${exact_id}`, class: state },
      element("th", { scope: "row", class: "data" }, folded(job.id)),
      element("td", { class: "data" }, element("span", { class: "state" }, state),
        progress && element("div", { class: "progress" }, folded(progress))),
      element("td", job[`${event}_at`] && [element("small", `${event} `), relative(job[`${event}_at`], now)]),
      cell("attempts", job.attempts),
      element("td", { class: "data" }, folded(job.value)),
      element("td", { class: "data", "data-title": "worker" }, worker && folded(worker)),
      element("td", { class: "data error" }, error && folded(error)),
      element("td", { class: "actions" },
        state === "dead" && button("retry", "Retry"), state === "delayed" && button("retry", "Run now"), button("cancel", "Cancel"))),
    traceback && element("tr", { key: `traceback ${exact_id}`, class: "traceback" },
      element("td", { class: "data", colspan: JOB_TITLES.length },
        element("details", { open: isOpen }, element("summary", "Traceback"), element("code", traceback.text, traceback.is_cut && "…")))),
  ];
}

const WORKER_TITLES = ["Queue", "Host", "Process", "Busy slots", "Oldest running job", "Finished", "Failed", "Mean time", "Started", "Reported"];

function lineOfWorker(queue, worker, choose) {
  const { address, now } = queue;
  return element("tr", { key: `${address} ${worker.name}` },
    element("th", { scope: "row", class: "data" }, nameOf(queue)),
    element("td", { class: "data" }, code(worker.host)),
    cell("process", worker.pid),
    cell("busy slots", busySlots([worker])),
    element("td", { class: "data" }, worker.oldest_job && [
      element("button", { class: "plain", onclick: () => choose(address, "", worker.oldest_job) }, code(worker.oldest_job)),
      element("small", relative(worker.oldest_started_at, now))]),
    cell("finished", withCommas(worker.finished)),
    cell("failed", element("span", { class: worker.failed > 0 && "error" }, withCommas(worker.failed))),
    cell("mean time", meanTime([worker])),
    cell("started", relative(worker.started_at, now)),
    cell("reported", relative(worker.reported_at, now), worker.is_overdue && element("b", { class: "error" }, " overdue")));
}

const SCHEDULE_TITLES = ["Queue", "Name", "Schedule", "Last job", "Next", "Skipped"];

function lineOfSchedule(queue, { name, schedule, fired_at, next_at, is_overdue, skipped, skipped_at }) {
  const { address, now } = queue;
  return element("tr", { key: `${address} ${name}` },
    element("th", { scope: "row", class: "data" }, nameOf(queue)),
    [name, schedule].map(text => element("td", { class: "data" }, code(text))),
    cell("last job", relative(fired_at, now)),
    cell("next", relative(next_at, now), is_overdue && element("b", { class: "error" }, " overdue")),
    cell("skipped", skipped > 0 && [`${counted(skipped, "time")}, last `, relative(skipped_at, now)]));
}
