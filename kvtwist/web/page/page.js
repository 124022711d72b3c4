"use strict";

/* Connects the parts: where the messages come from, which moment is shown, and what each button does. */

const REMEMBERED_SECONDS = 600;
const REMEMBERED_ROWS = 200_000; // changes of partitions: some 100 MB
const HEADLINE_SECONDS = 0.8;
const VOTE_SECONDS = 0.9;
const RETRY_MS = 1000;
const SILENT_SECONDS = 3; // The server sends something each second.
const STALLED_MS = 30_000; // Longer, because a large message may be on its way.
const WAITING = ["info", "Waiting for the cluster.", "This page connects by itself."];
const TICK_MS = 50;

const file = document.documentElement.outerHTML; // as it came, to be saved with messages in it
const recording = JSON.parse(byId("recording").textContent);
const isLive = !recording.length;

let timeline = new Timeline();
let ring = null;
const keyBrowser = new KeyBrowser(post);

/* What is shown. */
let time = 0;
let isPlaying = true;
let followsNow = isLive;
let speed = 1;
let slowUntil = null; // Then the speed becomes normal again.
let chosen = null; // The partition under the pointer.
let way = null; // The key that is followed.

/* The connection to the server. */
let stream = null;
let clockOffset = null; // The server's time minus ours, in seconds; null without a connection.
let lostAt = 0;
let heardAt = 0;
let stallTimer = null;
let serverBegan; // It tells a restart of the server.
let toldUntil = -Infinity; // An earlier server has told the story until then.

const seconds = () => performance.now() / 1000;
const isSilent = () => seconds() - heardAt > SILENT_SECONDS;

/* -- Time ------------------------------------------------------------------------------------------------ */

function goTo(moment, plays) {
  followsNow = false;
  isPlaying = plays;
  slowUntil = null;
  time = Math.min(timeline.end, Math.max(timeline.begin, moment));
  show();
}

function goToNow() {
  followsNow = isLive;
  isPlaying = isLive;
  slowUntil = null;
  time = timeline.end;
  setSpeed(1);
  show();
}

function setSpeed(factor) {
  speed = factor;
  byId("speed").value = factor;
}

function replay(item) {
  tried.add("replay");
  goTo(item.at - 0.25, true);
  setSpeed(0.1);
  // At normal speed, the headline shows only trouble that has lasted for a while.
  slowUntil = item.at + Math.max((item.took ?? 0) + 0.5, HEADLINE_SECONDS);
  byId("ring").scrollIntoView({ block: "nearest" }); // In a narrow window it is far above the story.
}

let tickedAt = seconds();

function tick() {
  const passed = Math.min(0.25, seconds() - tickedAt);
  tickedAt = seconds();
  if (clockOffset !== null) {
    timeline.end = isSilent() ? heardAt + clockOffset : Math.max(timeline.end, tickedAt + clockOffset);
  }
  if (isLive) forget();

  if (followsNow) {
    time = timeline.end;
  } else if (isPlaying) {
    time += passed * speed;
    if (slowUntil !== null && time > slowUntil) {
      slowUntil = null;
      setSpeed(1);
    }
    if (time >= timeline.end) goToNow();
  }
  time = Math.max(time, timeline.begin);
  showIfChanged();
}

/* A large cluster under load has more to remember than a browser should keep for ten minutes. */
function forget() {
  const { begin, end, rows } = timeline;
  if (rows > REMEMBERED_ROWS) timeline = timeline.since((begin + end) / 2);
  else if (end - begin > 1.1 * REMEMBERED_SECONDS) timeline = timeline.since(end - REMEMBERED_SECONDS);
}

function clock(moment) {
  if (timeline.wallOrigin !== undefined) {
    return new Date(1000 * (timeline.wallOrigin + moment)).toLocaleTimeString("en-GB");
  }
  return `${Math.floor(moment / 60)}:${(moment % 60).toFixed(1).padStart(4, "0")}`;
}

/* -- What is shown --------------------------------------------------------------------------------------- */

let shown = "";
let shownTime = null;

function showIfChanged() {
  const votes = timeline.votesAt(time, VOTE_SECONDS * (followsNow ? 1 : speed)).length;
  const summary = headline()[1];
  const facts = [timeline.count(time), timeline.messages.length, timeline.story(time).length, votes, summary].join();
  const now = followsNow ? Math.floor(time) : time; // The clock of a live page has only seconds.
  if (facts !== shown) show();
  else if (now !== shownTime) showTime();
  shown = facts;
  shownTime = now;
}

function isOutdated() {
  const isLost = clockOffset === null && seconds() - lostAt > HEADLINE_SECONDS;
  return followsNow && (isLost || isSilent());
}

/* The cluster at the shown moment. Without the server, it is known only that its node does not answer. */
function shownState() {
  const state = timeline.at(time);
  if (!isOutdated()) return state;
  return { ...merge(state, { nodes: state.from && { [state.from]: ["silent"] } }), outdated: true };
}

function headline() {
  if (isOutdated()) return withoutServer();
  const lasting = HEADLINE_SECONDS * (followsNow ? 1 : speed);
  return timeline.summary(time, isPlaying ? lasting : 0) ?? WAITING;
}

function withoutServer() {
  const { from, members, nodes } = timeline.latest;
  if (!members) return WAITING;
  const other = from && members.find(name => name !== from && !isAway(nodes[name]?.[0]));
  const help = other ? `Open the page of another node, for example ${other}.` : "It connects again by itself.";
  const lost = from ? `This page came from ${from}, which does not answer.` : "The server of this page does not answer.";
  return ["bad", lost, `It shows the cluster at ${clock(timeline.end)}. ${help}`];
}

function show() {
  const state = shownState(), { members } = state;
  drawHeadline(headline(), isLive && !followsNow ? Math.round(timeline.end - time) : 0);
  showTime();
  document.body.classList.toggle("waiting", !members);
  if (!members) return;

  const shape = JSON.stringify([members, state.count, state.copies]);
  if (ring?.shape !== shape) {
    ring = new Ring(members, state.count, state.copies);
    ring.shape = shape;
  }
  const votes = timeline.votesAt(time, VOTE_SECONDS * (followsNow ? 1 : speed));
  ring.draw(byId("ring-parts"), state, votes, chosen, way);

  const can = (isLive && followsNow && state.can) || [];
  const size = `${counted(members.length, "node")}, ${copyCount(state.copies)} of everything`;
  draw(byId("title"), state.title ? `${state.title} · ${size}` : size);
  document.title = state.title ? `${state.title} · kvtwist` : "kvtwist";
  drawNodes(state, can, act);
  byId("add-node").hidden = !can.includes("add");
  const canBrowse = isLive && state.can?.includes("browse");
  keyBrowser.show(canBrowse);
  byId("open-queues").hidden = !canBrowse;
  drawCaption(state, chosen);
  drawSteps(way, state);
  byId("caption").hidden = way !== null && chosen === null;
  byId("steps").hidden = !byId("caption").hidden;
  drawStory(timeline, time, clock, replay);
  drawPartitions(state, chosen);
  showTips(state);
}

function showTime() {
  const { begin, end } = timeline, from = isLive ? Math.min(begin, end - 60) : begin;
  const items = timeline.story(Infinity);
  drawCharts(timeline, time);
  drawTimeBar(from, end, time, items);
  const bar = byId("time"), latest = items.find(item => toldAt(item) <= time);
  bar.min = from;
  bar.max = end;
  bar.value = time;
  bar.setAttribute("aria-valuetext", latest ? `${clock(time)}: ${latest.text}` : clock(time));
  byId("clock").textContent =
    !isLive ? `${clock(time)} of ${clock(end)}` : followsNow ? clock(time) : `${(end - time).toFixed(1)} s ago`;
  byId("play").setAttribute("aria-label", isPlaying ? "Pause" : "Play");
  byId("play").classList.toggle("playing", isPlaying);
  byId("now").hidden = !isLive;
  byId("now").setAttribute("aria-pressed", followsNow);
}

/* -- Three things to try --------------------------------------------------------------------------------- */

const tried = new Set();

const TIPS = {
  key: "Type a key above the ring, and see where it lives.",
  kill: "Kill a node. Watch the others take over.",
  replay: "Too fast? Choose “See it 10 times slower” below.",
};

function showTips(state) {
  byId("tips").hidden = !(isLive && state.can) || tried.has("hide");
  draw(byId("tips-list"), Object.entries(TIPS).map(([name, text]) =>
    element("li", { class: tried.has(name) && "done" }, tried.has(name) && spoken("Done: "), text)));
}

/* -- The server ------------------------------------------------------------------------------------------ */

/* A hidden page closes its stream: a browser has only six for each server. */
function connect() {
  if (stream || document.hidden) return;
  stream = new EventSource("events");
  stream.onmessage = event => receive(JSON.parse(event.data));
  stream.onerror = reconnect;
  expectMessage();
}

function reconnect() {
  disconnect();
  setTimeout(connect, RETRY_MS);
}

function expectMessage() {
  clearTimeout(stallTimer);
  stallTimer = setTimeout(reconnect, STALLED_MS);
}

function disconnect() {
  clearTimeout(stallTimer);
  stream?.close();
  stream = null;
  if (clockOffset !== null) lostAt = seconds();
  clockOffset = null;
}

function receive(messages) {
  heardAt = seconds();
  expectMessage();
  if (!messages.length) return; // a heartbeat
  if (clockOffset === null) beginStream(messages[0]);
  for (const message of messages) timeline.add({ ...message, story: newsOf(message) });
  clockOffset = Math.max(clockOffset ?? -Infinity, messages.at(-1).t - heardAt);
}

/* A new stream begins with all facts and the whole story. After a restart of the server, its times may
   mean something else. */
function beginStream(first) {
  const last = timeline.messages.at(-1)?.t ?? 0;
  const clockJump = Math.abs(first.wall - first.t - timeline.wallOrigin);
  if (first.t < last || clockJump > 5) timeline = new Timeline();
  else if (last > 0) timeline.gaps.push([last, first.t]);
  if (first.began === serverBegan) return;
  serverBegan = first.began;
  toldUntil = timeline.messages.length ? last : -Infinity;
  keyBrowser.restart();
}

/* A restarted server knows less of the past, and numbers its items anew. So the page keeps what it has. */
function newsOf({ story }) {
  return story?.filter(({ at }) => at > toldUntil).map(item => ({ ...item, id: `${serverBegan} ${item.id}` }));
}

async function act(what, node) {
  if (what === "kill") tried.add("kill");
  notify("trouble", (await post("act", { do: what, node })).trouble);
}

/* -- Save ------------------------------------------------------------------------------------------------ */

/* A recording is this page with the messages inside. It needs no server. */
function save() {
  const [first, ...rest] = timeline.messages;
  const wall = timeline.wallOrigin === undefined ? undefined : timeline.wallOrigin + first.t;
  const title = `${timeline.latest.title ?? "A cluster"}, saved on ${new Date().toLocaleString("en-GB")}`;
  const messages = [{ ...first, wall, title, can: undefined, story: [...timeline.items.values()] }, ...rest];
  const data = JSON.stringify(messages).replaceAll("<", "\\u003c");
  const place = /(<script type="application\/json" id="recording">)[^<]*/;
  const html = `<!doctype html>\n${file.replace(place, (_, tag) => tag + data)}`;
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([html], { type: "text/html" }));
  link.download = "kvtwist-recording.html";
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/* -- Buttons --------------------------------------------------------------------------------------------- */

const eventTimes = () =>
  timeline.story(Infinity).map(toldAt).filter(at => at >= timeline.begin).sort((a, b) => a - b);

byId("play").onclick = () => {
  if (isPlaying) goTo(time, false);
  else goTo(time >= timeline.end ? timeline.begin : time, true);
};
byId("previous").onclick = () => goTo(eventTimes().findLast(at => at < time - 0.3) ?? timeline.begin, false);
byId("next").onclick = () => goTo(eventTimes().find(at => at > time + 0.05) ?? timeline.end, false);
byId("time").oninput = event => goTo(Number(event.target.value), false);
byId("now").onclick = goToNow;
byId("speed").onchange = event => {
  if (followsNow) goTo(time - 10, true);
  setSpeed(Number(event.target.value));
};

byId("save").onclick = () => byId("save-dialog").showModal();
byId("save-cancel").onclick = () => byId("save-dialog").close();
byId("save-file").onclick = () => {
  byId("save-dialog").close();
  save();
};

byId("add-node").onclick = onSingleClick(() => act("add", ""));

byId("hide-tips").onclick = () => {
  tried.add("hide");
  show();
};

byId("key-form").onsubmit = event => {
  event.preventDefault();
  const key = byId("key").value || byId("key").placeholder, { count } = timeline.at(time);
  if (!count) return;
  const hash = hashOf(tagOf(key));
  way = { key, tag: tagOf(key), hash, turn: hash / RING_SIZE, partition: partitionOf(key, count) };
  tried.add("key");
  show();
};
byId("key").oninput = () => {
  way = null;
  show();
};

/* The ring and the table light up the partition under the pointer. */
function choose(event) {
  const partition = event.target.closest("[data-partition]")?.dataset.partition;
  const now = event.type === "pointerleave" || partition === undefined ? null : Number(partition);
  if (now !== chosen) {
    chosen = now;
    show();
  }
}
for (const id of ["ring", "partitions"]) byId(id).onpointerover = byId(id).onpointerleave = choose;

byId("open-queues").onclick = () => window.open(`queue-dashboard${location.hash}`, "_blank", "noopener");

/* A browser does not load the page again for an address that has only another secret. */
window.onhashchange = () => {
  notify("trouble");
  keyBrowser.restart();
};

/* -- Begin ----------------------------------------------------------------------------------------------- */

for (const message of recording) timeline.add(message);
time = timeline.begin;
if (isLive) {
  connect();
  document.onvisibilitychange = () => (document.hidden ? disconnect() : connect());
}
show();
setInterval(tick, TICK_MS);
