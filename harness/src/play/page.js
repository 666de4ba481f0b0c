/* The page of `almadia-harness play`. The program computes every moment; this script asks for it, and draws what lies between two
   moments. */

const STEP = 10; // The moments of one step, which are one tick of the nodes.
const RADIUS = 30;

const element = (id) => document.getElementById(id);
const context = element("picture").getContext("2d");
let colours = readColours();
let view; // The last moment that the program has sent.
let now = 0; // The moment that is drawn. It lies behind `view.time`, or at most one later.
let latest = 1000; // The end of the scale.
let isRunning = true;
let isAsking = false;
let last = performance.now();

/* Asks for a moment. Returns false if another request is under way. */
async function ask(viewRequest) {
  if (isAsking) return false;
  isAsking = true;
  try {
    const answer = await fetch("/view", { method: "POST", body: JSON.stringify(viewRequest) });
    if (!answer.ok) throw new Error(await answer.text());
    view = await answer.json();
    latest = Math.max(latest, view.time);
    show();
  } catch (error) {
    isRunning = false;
    element("text").textContent = `almadia-harness does not answer (${error.message}). Check that it is still running, and reload this page.`;
  } finally {
    isAsking = false;
  }
  return true;
}

/* Does something that must not be lost, as soon as the last request is answered. */
async function insist(viewRequest) {
  while (!(await ask(viewRequest()))) await new Promise((done) => setTimeout(done, 5));
}

async function act(action) {
  await insist(() => ({ time: Math.floor(now), action }));
}

async function goTo(time) {
  isRunning = false;
  now = Math.max(0, time);
  await insist(() => ({ time: Math.floor(now) }));
}

async function begin(scenario) {
  now = 0;
  latest = 1000;
  isRunning = true;
  await insist(() => ({ time: 0, scenario }));
}

// --- Text ---

function make(name, text, more = {}) {
  return Object.assign(document.createElement(name), { textContent: text, ...more });
}

function show() {
  const scenarios = element("scenario");
  if (scenarios.options.length === 0) {
    view.titles.forEach((title, value) => scenarios.append(make("option", title, { value })));
  }
  scenarios.value = view.scenario;
  element("text").textContent = view.text;
  element("time").max = latest;
  element("time").value = view.time;
  element("run").textContent = isRunning ? "Pause" : "Run";
  const why = view.why.map((reason) => make("li", reason));
  element("why").replaceChildren(...(why.length ? why : [make("li", "The cluster has a leader, and all its entries are committed.", { className: "is-well" })]));
  element("notes").replaceChildren(...view.notes.toReversed().map((note) => {
    const item = make("li", "");
    item.append(make("time", note.time), note.text);
    return item;
  }));
  // A button that is replaced while it is pressed receives no click.
  const rows = JSON.stringify(view.nodes);
  if (show.rows !== rows) {
    show.rows = rows;
    element("nodes").replaceChildren(...view.nodes.map(showNode));
  }
}

function showNode(node, place) {
  const row = make("tr", "");
  const members = node.old_voters.length ? `${node.voters.join(" ")} and ${node.old_voters.join(" ")}` : node.voters.join(" ");
  row.append(make("th", `${node.id}`, { scope: "row" }), make("td", node.role), make("td", node.term || ""), make("td", members));
  row.children[2].style.color = colourOfTerm(colours, node.term);
  const log = make("td", "", { className: "log" });
  for (const entry of node.log) {
    const isCommitted = entry.index <= node.commit;
    const cell = make("span", entry.text || "·", { className: isCommitted ? "entry is-committed" : "entry" });
    cell.title = `entry ${entry.index}, term ${entry.term}${entry.text ? "" : ": the first entry of this term"}`;
    const colour = colourOfTerm(colours, entry.term);
    Object.assign(cell.style, { color: colour, borderColor: colour, background: isCommitted ? colour : "" });
    log.append(cell);
  }
  const buttons = make("td", "");
  const add = (text, title, action) => {
    const button = make("button", text, { type: "button", title });
    button.addEventListener("click", () => act(action));
    buttons.append(button);
  };
  const leader = view.nodes.find((other) => other.role === "leader");
  const isMember = leader?.voters.includes(node.id);
  if (node.is_up) add("stop", "Stops the node. It keeps its disk.", { do: "stop", place });
  else add("start", "Starts the node from its disk.", { do: "start", place });
  if (node.side) add("connect", "Connects the node to the other nodes.", { do: "move", place, side: 0 });
  else add("cut off", "Drops all messages from and to this node.", { do: "move", place, side: place + 1 });
  add("wipe", "Deletes the disk. The node starts again with a new id.", { do: "wipe", place });
  if (isMember) add("remove", "Removes the node from the members.", { do: "members", add: [], remove: [node.id] });
  else if (leader) add("add", "Adds the node to the members.", { do: "members", add: [node.id], remove: [] });
  row.append(log, buttons);
  return row;
}

// --- Picture ---

function resize() {
  const canvas = context.canvas;
  const ratio = window.devicePixelRatio || 1;
  canvas.width = canvas.clientWidth * ratio;
  canvas.height = canvas.clientHeight * ratio;
  context.setTransform(ratio, 0, 0, ratio, 0, 0);
  colours = readColours();
}

/* The nodes stand on a circle, in the order of their places. */
function positionOf(place) {
  const { clientWidth: width, clientHeight: height } = context.canvas;
  const angle = (place / view.nodes.length) * 2 * Math.PI - Math.PI / 2;
  const size = Math.min(width, height) / 2 - RADIUS - 22;
  return [width / 2 + size * 1.5 * Math.cos(angle), height / 2 + 8 + size * Math.sin(angle)];
}

function draw(time) {
  const passed = Math.min(100, time - last) / 1000;
  last = time;
  if (view) {
    if (isRunning) now = Math.min(now + passed * Number(element("speed").value), view.time + 1);
    if (Math.floor(now) > view.time && isRunning) ask({ time: Math.floor(now) });
    context.clearRect(0, 0, context.canvas.clientWidth, context.canvas.clientHeight);
    view.messages.forEach(drawMessage);
    view.nodes.forEach(drawNode);
  }
  requestAnimationFrame(draw);
}

function drawMessage(message) {
  const places = [message.from, message.to].map((id) => view.nodes.findIndex((node) => node.id === id));
  if (places.includes(-1)) return;
  const [[x1, y1], [x2, y2]] = places.map(positionOf);
  // A lost message ends in the middle.
  const part = Math.min(1, (now - message.sent) / (message.arrives - message.sent)) * (message.is_lost ? 0.5 : 1);
  const [x, y] = [x1 + (x2 - x1) * part, y1 + (y2 - y1) * part];
  const colour = colourOfTerm(colours, message.term);
  const kind = MESSAGES[message.name];
  const isSmall = kind?.group === "heartbeats";
  context.fillStyle = colour;
  context.globalAlpha = message.is_lost ? 1 - part * 1.6 : 1;
  context.beginPath();
  context.arc(x, y, isSmall ? 4 : 7, 0, 7);
  context.fill();
  const label = isSmall ? "" : [kind?.short, message.text].filter(Boolean).join(" ");
  if (label) drawText(context, label, x + 10, y, { colour, back: colours.panel, size: 11, halo: true });
  context.globalAlpha = 1;
}

function drawNode(node, place) {
  const [x, y] = positionOf(place);
  const colour = node.is_up ? colourOfTerm(colours, node.term) : colours.none;
  if (node.side) {
    context.setLineDash([4, 5]);
    context.strokeStyle = colours.hatch;
    context.lineWidth = 2;
    context.strokeRect(x - RADIUS - 12, y - RADIUS - 12, 2 * RADIUS + 24, 2 * RADIUS + 24);
  }
  context.setLineDash(node.role.endsWith("candidate") ? [6, 5] : []);
  context.beginPath();
  context.arc(x, y, RADIUS, 0, 7);
  context.fillStyle = node.role === "leader" ? colour : colours.panel;
  context.fill();
  context.strokeStyle = colour;
  context.lineWidth = node.is_up ? 5 : 2;
  context.stroke();
  context.setLineDash([]);
  const centre = (text, dy, how) => {
    context.textAlign = "center";
    drawText(context, text, x, y + dy, { back: colours.panel, ...how });
    context.textAlign = "start";
  };
  centre(`${node.id}`, -6, { colour: node.role === "leader" ? colours.panel : colours.ink, size: 18, bold: true });
  centre(node.is_up ? `term ${node.term}` : "down", 11, { colour: node.role === "leader" ? colours.panel : colours.soft, size: 11 });
  if (node.is_up) centre(node.role, RADIUS + 12, { colour, size: 12, halo: true });
}

// --- Controls ---

element("begin").addEventListener("click", () => goTo(0));
element("back").addEventListener("click", () => goTo((Math.ceil(now / STEP) - 1) * STEP));
element("on").addEventListener("click", () => goTo((Math.floor(now / STEP) + 1) * STEP));
element("run").addEventListener("click", () => {
  isRunning = !isRunning;
  show();
});
element("time").addEventListener("input", (event) => goTo(Number(event.target.value)));
element("scenario").addEventListener("change", (event) => begin(Number(event.target.value)));
element("propose").addEventListener("submit", (event) => {
  event.preventDefault();
  const value = element("value").value.trim();
  if (value) act({ do: "propose", value });
  element("value").value = "";
});
document.addEventListener("keydown", (event) => {
  const keys = { " ": "run", ArrowLeft: "back", ArrowRight: "on", Home: "begin" };
  if (!(event.key in keys) || event.target.closest("input, select, button")) return;
  event.preventDefault();
  element(keys[event.key]).click();
});
window.addEventListener("resize", resize);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", resize);

resize();
begin(0);
requestAnimationFrame(draw);
