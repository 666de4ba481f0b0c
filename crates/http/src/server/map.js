// The map: one column for each group, and one row for each host. The page provides the colors as CSS variables.
//
// `show` takes hosts {id, label, zone, reachable} and groups {voters, leader, missing, bytes, move: {from, to}}, which name hosts by
// their ids. `onPoint` receives the group under the pointer, or nothing.
const size = bytes => {
  if (typeof bytes !== "number") return "–";
  const step = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return `${(bytes / 1024 ** step).toFixed(step ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][step]}`;
};
const describeMove = ({ reason, from, to, percent, leader }) =>
  from.length + to.length ? `${reason}: ${from.join(", ") || "none"} → ${to.join(", ") || "none"}, ${percent} %` : `${reason}: leader → ${leader}`;

function createMap(canvas, legend, onPoint) {
  const LABELS = 150, ROW = 20, BARS = 34, ZONE_GAP = 8;
  const CELLS = { leader: ["--accent", 1], replica: ["--accent", .28], arriving: ["--good", 1], leaving: ["--warn", 1], missing: ["--bad", 1] };
  let mapped = [], pointer = null;

  function cell(group, { id, reachable }) {
    if (group.move?.to.includes(id)) return "arriving";
    if (!group.voters.includes(id)) return null;
    return !reachable ? "missing" : group.move?.from.includes(id) ? "leaving" : group.leader === id ? "leader" : "replica";
  }

  const point = () => onPoint(pointer !== null && mapped[Math.floor((pointer - LABELS) / (canvas.clientWidth - LABELS) * mapped.length)]);
  canvas.onpointermove = canvas.onpointerdown = event => { pointer = event.offsetX; point(); };
  for (const [kind, [name, opacity]] of Object.entries(CELLS)) {
    const dot = Object.assign(document.createElement("span"), { className: "dot" });
    Object.assign(dot.style, { background: `var(${name})`, opacity });
    legend.appendChild(document.createElement("span")).append(dot, kind);
  }

  return function show(hosts, groups) {
    mapped = groups;
    const lines = [...hosts].sort((one, other) => (one.zone ?? "").localeCompare(other.zone ?? ""));
    const pen = canvas.getContext("2d"), style = getComputedStyle(canvas), scale = devicePixelRatio;
    const height = BARS + (lines.length + 1) * ROW + (new Set(lines.map(host => host.zone)).size + 1) * ZONE_GAP;
    canvas.style.height = `${height}px`;
    [canvas.width, canvas.height] = [canvas.clientWidth * scale, height * scale];
    pen.scale(scale, scale);
    pen.font = `12px ${style.fontFamily}`;
    const width = canvas.clientWidth;
    const step = (width - LABELS) / Math.max(1, mapped.length), edge = at => Math.round((LABELS + at * step) * scale) / scale;
    const dip = (name, alpha = 1) => { pen.fillStyle = style.getPropertyValue(name); pen.globalAlpha = alpha; };
    const box = (at, y, tall) => pen.fillRect(edge(at), y, Math.max(1 / scale, edge(at + 1) - edge(at) - (step > 5)), tall);
    const label = (text, x, y, room) => { dip("--soft"); pen.fillText(text, x, y + 13, room); };
    const line = (y, kindOf) => {
      dip("--shade");
      pen.fillRect(LABELS, y, width, ROW - 2);
      const kinds = mapped.map(kindOf);
      for (const [kind, ink] of Object.entries(CELLS)) {
        dip(...ink);
        // With more groups than pixels, each pixel is painted once, and the later kinds stay visible.
        let painted = null;
        kinds.forEach((it, at) => { if (it === kind && edge(at) !== painted) { painted = edge(at); box(at, y, ROW - 2); } });
      }
    };
    const largest = mapped.reduce((most, it) => Math.max(most, it.bytes ?? 0), 0);
    label(largest ? `size, up to ${size(largest)}` : "no sizes", 0, BARS - ROW, LABELS - 8);
    dip("--faint");
    mapped.forEach((it, at) => it.bytes && box(at, BARS, -BARS * it.bytes / largest));
    let y = BARS;
    lines.forEach((host, at) => {
      if (!at || host.zone !== lines[at - 1].zone) label(host.zone ? `zone ${host.zone}` : "no zone", 0, y += ZONE_GAP, 88);
      label(host.label, 94, y, 50);
      line(y, group => cell(group, host));
      y += ROW;
    });
    label("lacks a replica or leader", 0, y += ZONE_GAP, LABELS - 8);
    line(y, group => (group.missing || !group.leader) && "missing");
    point();
  };
}
