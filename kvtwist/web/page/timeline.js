"use strict";

/* Remembers all messages, so that the page can show any moment again.

   A message says what has changed at its time `t`, in seconds. The state of the cluster at a moment is
   all messages until then, put together. `docs/internals/events.md` has the fields. */

const FRAME_MESSAGES = 100;
const STORY_ITEMS_MAX = 300;
const TROUBLE = ["warn", "bad"]; // levels

class Timeline {
  constructor() {
    this.begin = this.end = 0;
    this.gaps = []; // [from, to]: the page got no messages in this time.
    this.messages = [];
    this.rows = 0; // The number of changes of partitions.
    this.frames = []; // The state before each 100th message: no moment is far from one.
    this.latest = { nodes: {}, partitions: {} };
    this.items = new Map(); // The story, by id.
    this.votes = []; // [time, partition, term, candidate, voters]
    this.summaries = []; // [time, summary], one for each new sentence
    this.wallOrigin = undefined; // Unix time at t = 0, if it is known
  }

  add(message) {
    if (!this.messages.length) this.begin = message.t;
    if (this.messages.length % FRAME_MESSAGES === 0) this.frames.push(this.latest);
    this.messages.push(message);
    this.rows += Object.keys(message.partitions ?? {}).length;
    this.latest = merge(this.latest, message);
    this.end = Math.max(this.end, message.t);

    for (const item of message.story ?? []) {
      if (item.text) this.items.set(item.id, item);
      else this.items.delete(item.id);
    }
    while (this.items.size > STORY_ITEMS_MAX) this.items.delete(this.items.keys().next().value);
    for (const vote of message.votes ?? []) this.votes.push([message.t, ...vote]);
    if (message.summary && message.summary[1] !== this.summaries.at(-1)?.[1][1]) {
      this.summaries.push([message.t, message.summary]);
    }
    if (message.wall !== undefined) this.wallOrigin = message.wall - message.t;
  }

  /* Everything as it was at `time`. The same moment gives the same object. */
  at(time) {
    const count = this.count(time);
    if (count === this.messages.length) return this.latest;
    if (count !== this.shownCount) {
      const frame = Math.floor(count / FRAME_MESSAGES);
      const rest = this.messages.slice(frame * FRAME_MESSAGES, count);
      this.shown = rest.reduce(merge, this.frames[frame]);
      this.shownCount = count;
    }
    return this.shown;
  }

  /* The number of messages until `time`. */
  count(time) {
    let low = 0, high = this.messages.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.messages[middle].t <= time) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /* The summary for the headline. Trouble that is over in a moment is not worth a headline. So trouble is
     shown when it has lasted for so many seconds in all, even if its sentence has changed meanwhile. Good
     news is shown when it has lasted as long, or at once if there was no cluster before. */
  summary(time, seconds) {
    const past = this.summaries.filter(([since]) => since <= time);
    let shown = past[0]?.[1], troubledSince = null;
    past.forEach(([since, summary], n) => {
      const end = past[n + 1]?.[0] ?? time, isTrouble = TROUBLE.includes(summary[0]);
      if (isTrouble) troubledSince ??= since;
      const lasted = end - (isTrouble ? troubledSince : since);
      if (lasted < seconds && (isTrouble || shown[0] !== "info")) return;
      shown = summary;
      if (!isTrouble) troubledSince = null;
    });
    const now = this.at(time).summary;
    return now && shown && now[1] === shown[1] ? now : shown;
  }

  /* [time, rates] for `from`, and for each change until `to`. In a gap there are no rates. */
  rates(from, to) {
    const changes = this.messages.slice(0, this.count(to)).filter(each => each.rates).map(each => [each.t, each.rates]);
    const gaps = this.gaps.filter(([at]) => at < to).map(([at]) => [at, {}]);
    const all = [...changes, ...gaps].sort(([a], [b]) => a - b);
    return [[from, all.findLast(([at]) => at <= from)?.[1] ?? {}], ...all.filter(([at]) => at > from)];
  }

  votesAt(time, seconds) {
    return this.votes.filter(([at]) => at <= time && at > time - seconds);
  }

  /* What was told by then, the latest first. */
  story(time) {
    const items = [...this.items.values()].filter(item => toldAt(item) <= time + 0.001);
    return items.reverse().sort((a, b) => b.at - a.at || toldAt(b) - toldAt(a));
  }

  knows(time) {
    return time >= this.begin && !this.gaps.some(([from, to]) => time > from && time < to);
  }

  /* The same history without the messages before `time`. The story stays. */
  since(time) {
    const kept = new Timeline();
    const wall = this.wallOrigin === undefined ? undefined : this.wallOrigin + time;
    kept.add({ ...this.at(time), t: time, wall });
    for (const message of this.messages.slice(this.count(time))) kept.add(message);
    kept.items = this.items;
    kept.gaps = this.gaps.filter(([, to]) => to > time);
    return kept;
  }
}

/* Trouble is told when it begins, and everything else when it is complete: otherwise the story would name
   leaders that the ring does not show yet. */
function toldAt({ at, took, level }) {
  return TROUBLE.includes(level) ? at : at + (took ?? 0);
}

function merge(state, message) {
  const { t, wall, story, votes, ...facts } = message;
  return {
    ...state,
    ...facts,
    nodes: facts.nodes ? { ...state.nodes, ...facts.nodes } : state.nodes,
    partitions: facts.partitions ? { ...state.partitions, ...facts.partitions } : state.partitions,
  };
}
