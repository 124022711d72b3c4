"use strict";

/* The queue dashboard. It polls while it is visible, and the server's cache limits the load on the cluster. */

const POLL_MS = 2000;
const STALE_MS = 8000;
const REQUEST_MS_MAX = 60000;
const LINES_MAX = 200;

/* Repeats one request, and keeps its latest `answer` or `trouble`. */
class Poll {
  constructor(path) {
    this.path = path;
    this.receivedAt = Date.now(); // Unlike performance.now(), it counts while the computer sleeps.
  }

  get silentMs() {
    return Date.now() - this.receivedAt;
  }

  get age() {
    return period(Math.max(0, this.answer.age_seconds + this.silentMs / 1000));
  }

  async refresh() {
    clearTimeout(this.timer);
    this.request?.abort();
    if (document.hidden) return;
    const { signal } = (this.request = new AbortController());
    const { answer, trouble } = await post(this.path, chosen, AbortSignal.any([signal, AbortSignal.timeout(REQUEST_MS_MAX)]));
    if (signal.aborted) return;
    Object.assign(this, { answer, trouble, receivedAt: Date.now() });
    this.timer = setTimeout(() => this.refresh(), POLL_MS);
    drawPage();
  }
}

const overview = new Poll("overview");
const listing = new Poll("listing");
let chosen = history.state ?? { address: "", state: "", id: "" }; // A reload keeps that state.

function refresh() {
  overview.refresh();
  if (chosen.address) listing.refresh();
}

function choose(address, state, id = "") {
  chosen = { address, state, id };
  history.replaceState(chosen, "");
  listing.answer = listing.trouble = undefined;
  byId("job-id").value = id;
  refresh();
  drawPage();
}

function reveal(...choice) {
  notify("outcome");
  choose(...choice);
  byId("jobs-bar").scrollIntoView({ block: "nearest" });
}

async function change(what, job) {
  const name = `the job ${job.id.text}`;
  const caveat = job.state === "running" ? " A handler on a thread may run on." : "";
  if (what === "cancel" && !confirm(`Cancel ${name}? This deletes it.${caveat}`)) return;
  notify("outcome", "Sending…");
  const { answer, trouble, isRefused } = await post(what, { address: chosen.address, id: job.exact_id }, AbortSignal.timeout(REQUEST_MS_MAX));
  const [done, why] = what === "retry" ? ["Retried", "is no longer dead or delayed"] : ["Cancelled", "no longer exists"];
  notify("outcome", trouble
    ? element("span", { class: "error" }, `The request to ${what} ${name} was ${isRefused ? "refused" : "not confirmed"}: ${trouble}`)
    : answer.changed ? `${done} ${name}.` : `Nothing changed, because ${name} ${why}.`);
  refresh();
}

/* Returns the level, the sentence and the details. */
function headline(isStale) {
  if (overview.trouble) return ["bad", "The queues cannot be read. The page keeps trying.", overview.trouble];
  if (!overview.answer) return ["info", "Reading the queues…", ""];
  if (isStale) return ["warn", "Waiting for an answer.", `The figures below are ${overview.age} old.`];
  const { queues, missing } = overview.answer;
  if (missing) return ["bad", "Some queues cannot be read. The page keeps trying.", capitalized(missing)];
  if (!queues.length) return ["info", "There are no queues.", "A queue appears here once a program uses it."];
  const sums = { capped: queues.flatMap(queue => queue.capped) };
  for (const state of JOB_STATES) sums[state] = total(queues, state);
  const jobs = `Jobs: ${listed(JOB_STATES.map(state => `${countOf(sums, state)} ${state}`))}.`;
  const troubled = worstFirst(queues).filter(queue => queue.warnings.length);
  if (!troubled.length) return ["good", "No queue needs attention.", jobs];
  return [WARNINGS[troubled[0].warnings[0]].level, `${counted(troubled.length, "queue needs", "queues need")} attention.`, jobs];
}

function worstFirst(queues) {
  const rank = queue => [...Object.keys(WARNINGS), undefined].indexOf(queue.warnings[0]);
  return queues.toSorted((one, other) => rank(one) - rank(other));
}

/* Draws everything that changes with time alone. */
function drawStatus() {
  const isStale = overview.silentMs > STALE_MS;
  const [level, sentence, more] = headline(isStale);
  document.body.classList.toggle("stale", isStale);
  draw(byId("sign"), icon(level));
  draw(byId("sentence"), sentence);
  draw(byId("more"), more);
  draw(byId("age"), overview.answer && `Counted ${overview.age} ago`);
  const { answer, trouble } = listing;
  const hint = chosen.id && !answer?.jobs.length ? ". The job may be done." : "";
  draw(byId("jobs-note"), answer
    ? `${answer.has_more ? "The first " : ""}${counted(answer.jobs.length, `${chosen.state} job`.trim())}${chosen.id && " with this id"}, read ${listing.age} ago${hint}`
    : element("span", { class: trouble && "error" }, trouble ?? "Reading…"));
}

function drawPage() {
  const all = worstFirst(overview.answer?.queues ?? []);
  const queues = all.filter(each => each.name.text.toLowerCase().includes(byId("filter").value.toLowerCase()));
  const queue = queues.find(each => each.address === chosen.address);
  if (!queue && queues.length) return choose(queues[0].address, "");

  const prefix = overview.answer?.prefix.text;
  const title = prefix ? `Queues with the prefix ${prefix}` : "Queues";
  document.title = `${title} · kvtwist`;
  draw(byId("title"), title);
  drawStatus();
  for (const card of document.querySelectorAll(".card")) card.hidden = !all.length;
  byId("jobs-panel").hidden = !queue;

  const lines = (field, line) => queues.flatMap(each => each[field].map(row => line(each, row, reveal)));
  drawPanel("queues", QUEUE_TITLES, queues.map(each => lineOfQueue(each, each === queue, reveal)));
  drawPanel("workers", WORKER_TITLES, lines("workers", lineOfWorker), "Programs that call work() or take() are not listed.");
  drawPanel("schedules", SCHEDULE_TITLES, lines("schedules", lineOfSchedule));
  drawJobs(queue);
}

function drawPanel(id, titles, lines, note = "") {
  const cut = lines.length > LINES_MAX && `The first ${LINES_MAX} of ${withCommas(lines.length)}. Filter the queues to see others. `;
  draw(byId(`${id}-note`), lines.length ? cut : "None found. ", note);
  drawTable(id, titles, lines.slice(0, LINES_MAX));
}

function drawJobs(queue) {
  const { jobs, now } = (queue && listing.answer) ?? { jobs: [] };
  draw(byId("jobs-title"), queue && ["Jobs of ", nameOf(queue)]);
  draw(byId("states"), queue && ["", ...JOB_STATES].map(state => element("button",
    { "aria-pressed": String(state === chosen.state && !chosen.id), onclick: () => choose(queue.address, state) },
    state ? `${capitalized(state)} ${countOf(queue, state)}` : "All")));
  drawTable("jobs", JOB_TITLES, jobs.map((job, position) => linesOfJob(job, now, position === 0, change)));
}

byId("job-id").value = chosen.id;
byId("filter").oninput = drawPage;
byId("find").onsubmit = event => {
  event.preventDefault();
  choose(chosen.address, "", byId("job-id").value);
};
document.onvisibilitychange = window.onhashchange = refresh;
setInterval(drawStatus, 1000);
drawPage();
refresh();
