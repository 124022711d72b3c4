"use strict";

/* Draws everything beside the ring. Each function gets what it shows, and draws one panel. */

/* The tables have no prototype. Otherwise a state named "constructor" would be found in them. */

const NODE_STATES = {
  __proto__: null,
  up: "works",
  starting: "starts",
  down: "is down",
  frozen: "stands still",
  "cut off": "is cut off",
  full: "its disk is full",
  failed: "its disk has failed",
  old: "has an old copy of its data",
  silent: "does not answer",
};

/* What is said of a member that is not active. */
const MEMBERSHIPS = {
  __proto__: null,
  joining: "joins",
  leaving: "leaves",
  lost: "its replicas are rebuilt elsewhere",
};

const BUTTONS = {
  __proto__: null,
  up: ["kill", "freeze"],
  full: ["kill", "freeze"],
  "cut off": ["kill", "freeze"],
  silent: ["kill", "freeze"],
  frozen: ["wake", "kill"],
  down: ["start"],
};

/* The ideas behind the events, by kind. */
const REASONS = {
  __proto__: null,
  silent:
    "Nodes send each other a message five times a second. After half a second without one, a node counts " +
    "as silent. If its process has ended, the others notice it at once, because its connections are closed.",
  suspect:
    "The node answers no ping, neither directly nor through others. Perhaps it is only slow, so it gets time to " +
    "refute it. The nodes tell each other what they have found out. The method is called SWIM.",
  dead:
    "The node was suspect, and has not refuted that in time. It can still come back. If it does not, others get " +
    "copies of its data after five minutes.",
  contradicted:
    "The node was only slow, or cut off. It has heard that it is suspect or dead, and says to all that it is " +
    "alive. Its news has a higher number than the accusation, so it counts more.",
  back:
    "If the node was a leader, others may have taken over while it was away. It learns who leads from the first " +
    "messages that it gets, and follows them. It still has every write that was on its disk, and the " +
    "leaders send it those that it has missed. Raft paper, section 5.3.",
  election:
    "Each partition needs a leader: only the leader accepts writes, and the other copies follow it. A new " +
    "partition has no leader yet, and a silent one must be replaced. Then another copy becomes a candidate: " +
    "it votes for itself, and asks the others for their votes. A node votes only for a copy that is at " +
    "least as new as its own. With the votes of a majority, the candidate leads. The method is called Raft: " +
    "this is section 5.2 of its paper. Partitions that share one log hold a single election together.",
  "hand-over":
    "Each log has a node that normally leads it. Partitions that share one log all have the same node, and " +
    "separate logs are spread over the nodes. If another node " +
    "leads, it waits until the normal leader has all writes, and asks it to hold an election at once. " +
    "Raft dissertation, section 3.10.",
  "gave up":
    "A leader that does not reach a majority cannot know whether the others have a new leader. So it " +
    "stops. This is why a divided cluster never has two truths. Raft dissertation, section 6.2.",
  cut:
    "The node works, but no message gets through. It cannot tell this from a crash of all others, and " +
    "the others cannot tell it from a crash of this node. Only the side with a majority can go on.",
  snapshot:
    "A leader keeps only a list of the latest writes. A node that has missed older ones gets a copy of the " +
    "whole partition, and then the writes after it. Raft paper, section 7.",
  layout:
    "While every node has all data, one list of writes for all partitions is less work than one for each, " +
    "and a transaction is a single write. Then one node leads everything. With more nodes, separate lists " +
    "spread the work. A switch copies no data, and writes wait for a moment: kvcli cluster set groups.",
  "disk full":
    "A write is answered only when it is on disk. So a node with a full disk accepts no writes, and " +
    "other nodes lead. When there is room again, the node goes on by itself.",
  "replica stopped":
    "A copy that cannot go on safely stops. The other copies of the partition and the rest of the node " +
    "go on. If the others have a majority, the node gets a new copy by itself. Otherwise start it again.",
  move:
    "A new copy first gets all data, and does not count. When it has everything, it votes, and only then " +
    "the old copy goes. So there are never too few copies, and reads and writes go on. Raft dissertation, " +
    "chapter 4.",
};

const ABOUT_VOTES =
  "Elections are numbered: the number is the term. Each replica of a log has one vote in a term, so a " +
  "term never has two leaders.";

/* For people who hear the page, and do not see it. */
const spoken = text => element("span", { class: "visually-hidden" }, text);

function badge(members, name, kind = "") {
  const look = { class: `badge ${colourOf(members, name)} ${kind}`, title: name, "aria-hidden": "true" };
  return element("span", look, shortName(members, name));
}

/* -- The sentence at the top ----------------------------------------------------------------------------- */

function drawHeadline([level, sentence, more], secondsAgo) {
  draw(byId("sign"), icon(level));
  draw(byId("ago"), secondsAgo > 0 && `${secondsAgo} s ago`);
  draw(byId("sentence"), sentence);
  draw(byId("more"), more);
}

/* -- Nodes ----------------------------------------------------------------------------------------------- */

/* `can` lists the buttons that may be shown. `onAct` gets the button's name and the node's name. */
function drawNodes({ members, nodes, copies, partitions, details, from, outdated }, can, onAct) {
  const stuck = Object.values(partitions).filter(row => lacksMajority(row, nodes));
  byId("nodes").classList.toggle("many", members.length > 4);
  draw(byId("nodes"), members.map(name => {
    const node = nodes[name] ?? ["starting"], [state, , , membership, accusation] = node;
    const verdict = accusation && `declared ${accusation} by the others`;
    const blocked = state === "up" && stuck.filter(row => row[4].some(([member]) => member === name)).length;
    const own = blocked ? `has no majority for ${counted(blocked, "partition")}` : NODE_STATES[state] ?? state;
    const lastKnown = outdated && name !== from ? "last known: " : "";
    const how = lastKnown + [own, verdict, MEMBERSHIPS[membership]].filter(Boolean).join(", ");
    const buttons = (BUTTONS[state] ?? []).filter(each => can.includes(each));
    const look = `card node ${blocked ? "troubled" : looks(state)} ${membership ? "changing" : ""} ${outdated ? "outdated" : ""}`;
    return element("li", { key: name, class: look },
      badge(members, name),
      element("div",
        element("b", { title: name }, name),
        element("span", { class: "how" }, how)),
      element("p", workOf(node, copies)),
      details?.[name] && element("p", { class: "details" }, detailsOf(details[name], state).map(line => element("span", line))),
      buttons.length > 0 && element("div", { class: "buttons" }, buttons.map(each =>
        element("button", { key: each, onclick: onSingleClick(() => onAct(each, name)) }, capitalized(each), spoken(` ${name}`)))));
  }));
}

function lacksMajority([leader, , , , copies], nodes) {
  const voters = copies.filter(([, , how]) => how !== "new");
  return !leader && 2 * voters.filter(copy => isComplete(copy) && !isAway(nodes[copy[0]]?.[0])).length <= voters.length;
}

/* Some lines. A node in memory has no disk, and a gateway no keys. */
function detailsOf({ address, version, uptime_minutes, keys, data_bytes, free_bytes }, state) {
  if (!version || (isAway(state) && state !== "cut off")) return [address];
  return [
    [keys >= 0 && counted(keys, "key"), data_bytes >= 0 && byteCount(data_bytes), free_bytes >= 0 && `${byteCount(free_bytes)} disk free`],
    [address, `v${version}`, `up ${uptime_minutes ? period(60 * uptime_minutes) : "< 1 min"}`],
  ].map(parts => parts.filter(Boolean).join(" · "));
}

function workOf([state, leads = 0, held = 0], copies) {
  // A cluster in memory has one copy of each partition, and no disk.
  if (["down", "frozen"].includes(state) && copies > 1 && held > 0) {
    return "Nothing is lost: its replicas stay on its disk, and other nodes have replicas, too.";
  }
  if (isAway(state)) return "";
  return `leads ${leads}, has ${copyCount(held)}`;
}

/* -- Below the ring: what it shows, or the way of a key -------------------------------------------------- */

function drawCaption({ count, partitions }, chosen) {
  const row = partitions[chosen];
  if (!row) {
    draw(byId("caption"), `All keys lie on this ring. It is cut into ${counted(count, "partition")}. ` +
      "The broad band shows which node leads each one. The pale bands show the other replicas.");
    return;
  }
  const [leader, term, , trouble, copies] = row;
  const others = copies.filter(([name]) => name !== leader);
  const names = listed(others.map(([name, , how]) => (how ? `${name} (${how})` : name)));
  const rest = others.length ? `${names} ${others.length > 1 ? "have replicas" : "has a replica"}.` : "";
  draw(byId("caption"), leader
    ? `Partition ${chosen}: ${leader} leads it in term ${term}. ${rest}`
    : `Partition ${chosen} has no leader now: ${trouble}.`);
}

function drawSteps(way, state) {
  draw(byId("steps"), way && stepsOf(way, state).map(([title, text], n) =>
    element("li", { key: `${way.key} ${n}`, class: `step-${n + 1}` },
      element("b", element("i", stepLetter(n + 1)), title), ` ${text}`)));
}

/* The way of a write, in titles and sentences. */
function stepsOf({ tag, hash, partition }, { partitions }) {
  const [leader, , , trouble, copies] = partitions[partition] ?? UNKNOWN;
  const others = copies.filter(copy => copy[0] !== leader && isComplete(copy)).map(([name]) => name);
  const voters = copies.filter(([, , how]) => how !== "new").length, majority = Math.floor(voters / 2) + 1;
  const steps = [
    ["A place", `The hash of ${shortened(tag, 40)} is ${withCommas(hash)}. That is its place on the ring.`],
    [`Partition ${partition}`, "This part of the ring. Its keys are kept together."],
  ];
  if (!leader) return [...steps, ["No leader", `${capitalized(trouble)}. The client waits and tries again.`]];

  steps.push([`${leader} leads`, "Reads and writes of this partition go there."]);
  if (!others.length) return [...steps, ["Done", "The client gets its answer."]];
  return [
    ...steps,
    [counted(others.length, "more replica", "more replicas"), `${leader} sends each write to ${listed(others)}.`],
    ["Done", `When ${majority} of ${voters} replicas have it on disk, the client gets its answer.`],
  ];
}

/* -- What happened --------------------------------------------------------------------------------------- */

const STORY_ITEMS_SHOWN = 60;
const unfolded = new Set();

/* `clock` makes a text of a time. `onReplay` gets an election to show again. */
function drawStory(timeline, time, clock, onReplay) {
  const items = timeline.story(time), { members } = timeline.at(time);
  const redraw = () => drawStory(timeline, time, clock, onReplay);
  draw(byId("story-count"), counted(items.length, "event"));
  draw(byId("story"), items.slice(0, STORY_ITEMS_SHOWN).map(item => {
    const isElection = item.kind === "election", why = item.why ?? REASONS[item.kind];
    const more = isElection ? [ABOUT_VOTES, ...(item.more ?? [])] : item.more;
    const folds = [
      item.more?.length && fold(`${item.id} more`, isElection ? "Each vote" : "More", more, redraw),
      why && fold(`${item.id} why`, "Why?", [why].flat(), redraw),
    ].filter(Boolean);
    return element("li", { key: item.id, class: item.level },
      icon(item.level),
      element("small", element("time", clock(item.at)), item.took > 0 && `, took ${item.took.toFixed(2)} s`),
      element("p", withBoldNames(item.text, members)),
      element("div", { class: "links" },
        isElection && timeline.knows(item.at) &&
          element("button", { key: "replay", onclick: () => onReplay(item) }, "See it 10 times slower"),
        folds.map(each => each.button)),
      folds.map(each => each.lines));
  }));
}

/* A button that shows and hides some lines. */
function fold(key, title, lines, redraw) {
  const isOpen = unfolded.has(key);
  const toggle = () => {
    if (!unfolded.delete(key)) unfolded.add(key);
    redraw();
  };
  return {
    button: element("button", { key, onclick: toggle, "aria-expanded": String(isOpen) }, title),
    lines: isOpen && element("div", { key, class: "fold" }, lines.map(line => element("p", line))),
  };
}

function withBoldNames(text, members) {
  const longestFirst = members.toSorted((a, b) => b.length - a.length);
  const names = longestFirst.map(name => name.replace(/[.*+?^${}()|[\]\\]/g, "\\$&")).join("|");
  const parts = text.split(new RegExp(`(?<![\\w.-])(${names})(?![\\w-])`));
  return parts.map((part, n) => (n % 2 ? element("b", part) : part));
}

/* -- Partitions ------------------------------------------------------------------------------------------ */

const TABLE_ROWS_MAX = 256;
const EMPTY_BAR_ENTRIES = 400; // The bar of a copy that lacks so many entries is empty.

let keptLines = new WeakMap(); // The line of each partition's row. It stays as long as the row.
let keptFor = "";

function drawPartitions({ members, partitions, copies: wanted, shared }, chosen) {
  const copies = Math.max(wanted, ...Object.values(partitions).map(row => row[4].length));
  const isShared = shared && new Set(Object.values(partitions).map(row => [row[0], row[3]].join())).size === 1;
  const look = [...members, copies, isShared].join();
  if (keptFor !== look) {
    keptFor = look;
    keptLines = new WeakMap();
  }
  const all = Object.entries(partitions).slice(0, isShared ? 1 : Infinity);
  const isLong = all.length > TABLE_ROWS_MAX;
  const rows = isLong ? all.filter(([, row]) => row[3] || row[4].some(copy => copy[2])) : all;
  const header = (title, more) => element("th", { scope: "col", ...more }, title);

  draw(byId("partitions-note"), isLong
    ? `${rows.length} of ${all.length} partitions need attention. The table lists only these.`
    : (shared ? "They share one Raft log" : "Each one has its own leader") +
      ", and a write counts when a majority of the replicas has it on disk. " +
      "Term: the number of its last election. Entries: how many changes it had so far.");
  draw(byId("partitions"),
    element("thead", element("tr",
      header("Partition"), header("Leader"), header("Term", { class: "number" }),
      header("Entries", { class: "number" }), header("Replicas", { colspan: copies }), header("State"))),
    element("tbody", rows.slice(0, TABLE_ROWS_MAX).map(([number, row]) => {
      const isChosen = !isShared && chosen === Number(number), kept = keptLines.get(row);
      if (kept?.isChosen === isChosen) return kept.line;
      const line = lineOf(isShared ? "all" : number, row, members, copies, isChosen);
      keptLines.set(row, { line, isChosen });
      return line;
    })));
}

function lineOf(number, [leader, term, commit, trouble, copies], members, columns, isChosen) {
  const ordered = copies.toSorted((a, b) => members.indexOf(a[0]) - members.indexOf(b[0]));
  const cells = ordered.map(copy => cellOf(copy, leader, commit, members));
  while (cells.length < columns) cells.push(element("td"));
  return element("tr", { key: number, class: isChosen && "chosen", "data-partition": number !== "all" && number },
    element("th", { scope: "row" }, number),
    element("td", { class: "leader", title: leader },
      leader ? [badge(members, leader, "small"), leader] : "none"),
    element("td", { class: "number" }, term),
    element("td", { class: "number" }, withCommas(commit)),
    cells,
    element("td", { class: trouble && "trouble" }, trouble || "works"));
}

/* How far a copy is. */
function cellOf([name, index, how], leader, commit, members) {
  const behind = Math.max(0, commit - index);
  const progress = name === leader ? "leads" : behind > 9 ? `${withCommas(behind)} behind` : "complete";
  const width = Math.max(4, 100 - (100 * behind) / EMPTY_BAR_ENTRIES);
  const bar = { class: `bar ${colourOf(members, name)}`, viewBox: "0 0 100 7", preserveAspectRatio: "none" };
  return element("td", { class: `copy ${how}` },
    badge(members, name, `small ${how}`), spoken(`${name}: `),
    how !== "away" && element("svg", { ...bar, "aria-hidden": "true" }, element("rect", { width, height: 7 })),
    ["away", "new"].includes(how) ? how : progress);
}

/* -- The bar at the bottom ------------------------------------------------------------------------------- */

const MARK_HEIGHTS = { __proto__: null, good: 10, info: 6, act: 6, warn: 24, bad: 30 };

/* Draws the time since `from`, with a mark for each event. */
function drawTimeBar(from, end, time, items) {
  const width = byId("marks").clientWidth || 600;
  const xOf = at => Math.round(8 + ((width - 16) * (at - from)) / (end - from || 1));
  const marks = items.filter(item => item.at >= from && MARK_HEIGHTS[item.level]).map(({ id, at, level }) => {
    const height = MARK_HEIGHTS[level];
    const place = { x: xOf(at) - 2, y: 20 - height / 2, width: 4, height, rx: 2 };
    return element("rect", { key: id, class: level, ...place });
  });
  draw(byId("marks"),
    element("path", { class: "track", d: `M8 20H${width - 8}` }),
    element("path", { class: "track past", d: `M8 20H${xOf(time)}` }),
    marks,
    element("circle", { key: "knob", class: "knob", cx: xOf(time), cy: 20, r: 8 }));
}
