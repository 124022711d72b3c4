"use strict";

/* Draws the ring: an arc for each partition, and the nodes in the middle.

   The broad band of an arc shows which node leads the partition. The narrow bands show the other copies.
   While a partition moves, it has one copy more. A dashed outline is something that is away.
   The picture is 800 units wide and high. */

const CENTRE = 400;
const LEADER_BAND = [266, 330];
const COPY_BANDS = [[240, 258], [214, 232], [194, 207], [178, 189]];
const COLOURS = 8;
const ARCS_MAX = 256;

const AWAY = ["down", "frozen", "cut off", "silent", "starting"];
/* Whether a copy gets each write. A new copy first gets all the older ones. */
const isComplete = ([, , how]) => how !== "away" && how !== "new";
const isAway = state => AWAY.includes(state);

/* How the circle and the card of a node look. */
function looks(state) {
  const isCalm = ["up", "starting"].includes(state);
  return `${isAway(state) ? "away" : ""} ${isCalm ? "" : "troubled"}`;
}

/* Where a name has no room, a part of it stands for it: "2" for node-2. The first of these ways counts that
   tells most members apart. Each gets a name without the words that all members begin with. */
const ABBREVIATIONS = [
  rest => rest.match(/\d{1,3}(?!\d)/)?.[0] ?? rest.slice(0, 1),
  rest => rest.slice(0, 1),
  rest => rest.slice(0, 1) + (rest.slice(1).match(/\d{1,2}(?=\D*$)/)?.[0] ?? rest.slice(1, 2)),
  rest => rest.slice(0, 3),
  rest => rest.slice(-3),
];
const abbreviated = new WeakMap(); // by list of members

function abbreviations(members) {
  const words = members.map(name => name.split(/(?<=[-_.])/));
  const shared = words[0].findIndex((word, n) => words.some(each => each[n] !== word || n === each.length - 1));
  const ways = ABBREVIATIONS.map(way => words.map(each => way(each.slice(shared).join(""))));
  return ways.reduce((best, each) => (new Set(each).size > new Set(best).size ? each : best));
}

function shortName(members, name) {
  if (!abbreviated.has(members)) abbreviated.set(members, abbreviations(members));
  return abbreviated.get(members)[members.indexOf(name)] ?? "?";
}

/* The class that has the colours of a node. */
const colourOf = (members, name) => `who-${Math.max(0, members.indexOf(name)) % COLOURS}`;

/* A partition of which nothing is known yet: leader, term, commit index, trouble, copies. */
const UNKNOWN = ["", 0, 0, "nothing is known about it", []];

/* A point on the ring. `turn` is 0 at the top, and 1 after a whole turn clockwise. */
function pointAt(turn, radius) {
  const angle = 2 * Math.PI * turn;
  return [CENTRE + radius * Math.sin(angle), CENTRE - radius * Math.cos(angle)];
}

const coordinates = ([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`;

/* The outline of an arc, `gap` units away from where it begins and ends. */
function outline(from, to, [inner, outer], gap) {
  const large = to - from > 0.5 ? 1 : 0;
  const begin = radius => coordinates(pointAt(from + gap / radius / 2 / Math.PI, radius));
  const end = radius => coordinates(pointAt(to - gap / radius / 2 / Math.PI, radius));
  return (
    `M${begin(outer)}A${outer} ${outer} 0 ${large} 1 ${end(outer)}` +
    `L${end(inner)}A${inner} ${inner} 0 ${large} 0 ${begin(inner)}Z`
  );
}

/* A text with its middle at a point. */
const label = (kind, [x, y], text) => element("text", { class: kind, x, y }, text);

class Ring {
  constructor(members, count, copies) {
    this.members = members;
    this.count = Math.min(count, ARCS_MAX);
    this.partitionsPerArc = count / this.count;
    this.others = Math.max(0, copies - 1);
    this.bands = COPY_BANDS.slice(0, copies); // The last one is for a copy that comes or goes.
    this.innerEdge = (COPY_BANDS[Math.min(this.others, COPY_BANDS.length) - 1] ?? LEADER_BAND)[0];
    this.arcs = Array.from({ length: this.count }, (_, number) => this.shapeOf(number));
    this.places = new Map(members.map((name, number) => [name, this.placeOf(number)]));
    this.drawn = new WeakMap(); // The arc of each partition's row. It stays as long as the row.
  }

  /* Where the parts of an arc are. */
  shapeOf(number) {
    const from = number / this.count, to = (number + 1) / this.count, middle = (from + to) / 2;
    const gap = this.count > 64 ? 1.2 : 4;
    return {
      leader: { path: outline(from, to, LEADER_BAND, gap), letter: pointAt(middle, 298) },
      copies: this.bands.map(([inner, outer]) => ({
        path: outline(from, to, [inner, outer], gap),
        letter: pointAt(middle, (inner + outer) / 2),
      })),
      frame: outline(from, to, [this.innerEdge - 5, 335], 0),
      number: pointAt(middle, 352),
    };
  }

  /* The middle and the radius of a node's circle. */
  placeOf(number) {
    const size = this.members.length;
    const distance = size === 1 ? 0 : size < 4 ? 92 : size < 6 ? 108 : 130;
    const radius = size < 4 ? 42 : size < 6 ? 33 : Math.min(27, (2.5 * distance) / size);
    const [x, y] = pointAt(number / size, distance);
    return { x, y: size === 3 ? y + 22 : y, radius }; // A triangle looks centred when it stands lower.
  }

  /* `chosen` is a partition that is lit up. `way` is the way of a key. */
  draw(parent, state, votes, chosen, way) {
    const partition = chosen ?? way?.partition;
    const lit = partition === undefined ? null : Math.floor(partition / this.partitionsPerArc);
    const kinds = [this.count > 64 && "thin", lit !== null && "dimmed", way && "followed"];
    draw(
      parent,
      element("g", { key: "links" }, this.links(state)),
      state.unreached && element("g", { key: "program", class: "program" }, this.program(state.unreached)),
      element("g", { key: "arcs", class: kinds.filter(Boolean).join(" ") },
        this.arcs.map((_, number) => this.arc(number, state, number === lit))),
      element("g", { key: "nodes" }, this.members.map(name => this.node(name, state.nodes[name], !way))),
      element("g", { key: "votes" }, this.votes(votes)),
      way && element("g", { key: `way of ${way.key}`, class: "way" }, this.way(way, state)),
    );
  }

  /* The partition that an arc shows. If it stands for several, this is one without a leader, or the first. */
  partitionOf(arc, { partitions }) {
    const first = arc * this.partitionsPerArc;
    for (let number = first; number < first + this.partitionsPerArc; number++) {
      if (partitions[number] && !partitions[number][0]) return number;
    }
    return first;
  }

  arc(number, state, isLit) {
    const shape = this.arcs[number], partition = this.partitionOf(number, state);
    const row = state.partitions[partition] ?? UNKNOWN;
    const kept = this.drawn.get(row);
    if (kept?.isLit === isLit && kept.partition === partition) return kept.arc;

    const [leader, , , , copies] = row, others = copies.filter(([name]) => name !== leader);
    const who = leader ? colourOf(this.members, leader) : "none";
    const hasNumber = this.count <= 64 || partition % (this.count * this.partitionsPerArc / 16) === 0;
    const arc = element("g", { class: isLit ? "arc lit" : "arc", "data-partition": partition },
      element("path", { class: `leads ${who}`, d: shape.leader.path }),
      shape.copies.map(({ path, letter }, n) => this.copy(path, letter, others[n], n < this.others)),
      this.count <= 64 &&
        label(`letter ${who}`, shape.leader.letter, leader ? shortName(this.members, leader) : "?"),
      hasNumber && label("number", shape.number, partition),
      element("path", { class: "frame", d: shape.frame }));
    this.drawn.set(row, { arc, isLit, partition });
    return arc;
  }

  copy(path, letter, copy, isWanted) {
    if (!copy) return isWanted && element("path", { class: "copy missing", d: path });
    const [name, , how] = copy;
    return [
      element("path", { class: `copy ${how} ${colourOf(this.members, name)}`, d: path }),
      this.count <= 32 && label("small", letter, shortName(this.members, name)),
    ];
  }

  /* The arrows of a key can come from any side. So there are no labels then: the steps below name the nodes. */
  node(name, [state, leads = 0] = ["starting"], hasLabel) {
    const { x, y, radius } = this.places.get(name), size = this.members.length;
    const isAbove = size > 1 && y < CENTRE - 5;
    const edge = isAbove ? y - radius - 8 : y + radius + 6;
    const work = state === "up" ? `leads ${leads}` : NODE_STATES[state] ?? state;
    return element("g", { key: name, class: `node ${looks(state)} ${colourOf(this.members, name)}` },
      element("g", { transform: `translate(${x} ${y}) scale(${radius / 42})` },
        element("circle", { r: 42 }), label("letter", [0, 1], shortName(this.members, name))),
      hasLabel && size < 6 && [
        element("text", { class: "name", x, y: edge, dy: isAbove ? "-1.3em" : "0.6em" }, shortened(name, 12)),
        element("text", { class: "work", x, y: edge, dy: isAbove ? "-0.3em" : "2em" }, work),
      ]);
  }

  /* A line between two nodes is broken when they do not reach each other. */
  links(state) {
    const cuts = new Set((state.cuts ?? []).map(pair => pair.toSorted().join()));
    const isThere = name => !["down", "frozen", "silent", "starting"].includes(state.nodes[name]?.[0]);
    return this.members.flatMap((one, n) => this.members.slice(n + 1).map(other => {
      const from = this.places.get(one), to = this.places.get(other);
      const isCut = cuts.has([one, other].toSorted().join());
      const line = { class: isCut ? "link cut" : "link", x1: from.x, y1: from.y, x2: to.x, y2: to.y };
      return isThere(one) && isThere(other) && element("line", line);
    }));
  }

  /* The program under test, outside of the ring. Its line is broken when it does not reach all nodes. */
  program(unreached) {
    const [x, y] = pointAt(0.875, 340), isCutOff = unreached.length === this.members.length;
    const from = unreached.length ? 86 : 64; // There is a second line of text.
    const names = unreached.map(name => shortName(this.members, name)).join(", ");
    return [
      element("line", { class: unreached.length ? "link cut" : "link", x1: from, y1: from, x2: x, y2: y }),
      label("name", [76, 46], "program"),
      unreached.length > 0 && label("work", [76, 68], isCutOff ? "reaches no node" : `does not reach ${names}`),
    ];
  }

  /* An arrow from each voter to its candidate, with the number of votes. */
  votes(votes) {
    const pairs = votes.flatMap(([, , , candidate, voters]) => voters.map(voter => [voter, candidate]));
    const counts = new Map();
    for (const pair of pairs.filter(([voter, candidate]) => voter !== candidate)) {
      if (!pair.every(name => this.places.has(name))) continue;
      const id = pair.join();
      counts.set(id, { pair, count: (counts.get(id)?.count ?? 0) + 1 });
    }
    const isCrowded = counts.size > 2; // In the first election, all nodes vote for all others.
    return [...counts].map(([key, { pair: [voter, candidate], count }]) => {
      const from = this.places.get(voter), to = this.places.get(candidate);
      const { path, marker: [x, y] } = this.curve(from, to, isCrowded ? 34 : 72);
      const votes = count > 1 ? `${count} votes` : "1 vote";
      const text = isCrowded ? votes : `${votes} for ${shortened(candidate, 12)}`;
      const width = 7 * text.length + 14;
      return element("g", { key, class: `vote ${colourOf(this.members, candidate)}` },
        element("path", { d: path, "marker-end": "url(#arrow)" }),
        element("rect", { x: x - width / 2, y: y - 12, width, height: 24, rx: 9 }),
        label("", [x, y + 1], text));
    });
  }

  /* A line from one circle to another, bent to the side by `bend` units. A point is a circle of radius 0.
     `marker` is the point after the given part of the way. */
  curve(from, to, bend, part = 0.5) {
    const width = to.x - from.x, height = to.y - from.y, length = Math.hypot(width, height) || 1;
    const x = (from.x + to.x) / 2 - (height / length) * bend, y = (from.y + to.y) / 2 + (width / length) * bend;
    const edge = circle => {
      const distance = Math.hypot(x - circle.x, y - circle.y) || 1;
      const outside = (circle.radius && circle.radius + 5) / distance;
      return [circle.x + (x - circle.x) * outside, circle.y + (y - circle.y) * outside];
    };
    const begin = edge(from), end = edge(to);
    const along = (a, b, c) => a * (1 - part) ** 2 + 2 * b * part * (1 - part) + c * part ** 2;
    return {
      path: `M${coordinates(begin)}Q${coordinates([x, y])} ${coordinates(end)}`,
      marker: [along(begin[0], x, end[0]), along(begin[1], y, end[1])],
    };
  }

  /* The way of a key's write: its place, its partition, the leader, the copies, and the answer. */
  way({ key, turn, partition }, state) {
    const [leader, , , , copies] = state.partitions[partition] ?? UNKNOWN;
    const arc = Math.floor(turn * this.count), isLate = turn * this.count - arc > 0.5;
    const beside = pointAt((arc + (isLate ? 0.17 : 0.83)) / this.count, 316); // The key has the other side.
    const steps = [this.placeOfKey(key, turn), element("g", { class: "step-2" }, marker(beside, 2))];
    const from = this.places.get(leader);
    if (!from) return steps;

    const step = (number, curve, kind = "") => element("g", { class: `step-${number}` },
      element("path", { class: "halo", d: curve.path }),
      element("path", { class: `line ${kind}`, d: curve.path, "marker-end": "url(#arrow)" }),
      marker(curve.marker, number));
    const [x, y] = pointAt(turn, this.innerEdge - 8), place = { x, y, radius: 0 };
    const isThere = copy => copy[0] !== leader && isComplete(copy) && this.places.has(copy[0]);
    const others = copies.filter(isThere).map(([name]) => this.places.get(name));
    return [
      ...steps,
      step(3, this.curve(place, from, 26, 0.35)),
      others.map(other => step(4, this.curve(from, other, 0))),
      step(others.length ? 5 : 4, this.curve(from, place, 26, 0.35), "answer"),
    ];
  }

  /* The key beside its place. In a narrow window there is only room for its marker. */
  placeOfKey(key, turn) {
    const text = shortened(key, 10), width = 9.2 * text.length + 44, outside = 55;
    const [x, y] = pointAt(turn, 366), side = Math.sin(2 * Math.PI * turn);
    const wanted = x + side * (width / 2 - 12) - width / 2;
    const left = Math.min(2 * CENTRE + outside - width, Math.max(-outside, wanted));
    return element("g", { class: "step-1" },
      element("g", { class: "key" },
        element("rect", { x: left, y: y - 16, width, height: 32, rx: 16 }),
        label("text", [left + width / 2 + 12, y + 1], text),
        marker([left + 17, y], 1)),
      element("g", { class: "only-number" }, marker([x, y], 1)));
  }
}

/* The steps of a key have letters, because nodes and partitions have numbers. */
const stepLetter = number => "abcde"[number - 1];

/* A step in a circle. */
function marker([x, y], number) {
  return [element("circle", { cx: x, cy: y, r: 11 }), label("", [x, y + 1], stepLetter(number))];
}
