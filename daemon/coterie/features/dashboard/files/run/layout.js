// Pure functions for layered graph layout. Jobs are placed in layers from left to right by dependency, and vertically
// close to the jobs they are connected to.

import { getFullName, getMatrixTitle, isUnexpanded } from "./jobnames.js";

export const BOX_WIDTH = 232;
export const ROW_HEIGHT = 28;
export const BOX_PADDING = 4;
const LAYER_GAP = 56;
const BOX_GAP = 14;
const MARGIN = 3;
const SWEEPS = 4;

/** A matrix with more jobs than this is collapsed, as is a layer with more boxes. */
export const ROWS_MAX = 20;
const COLLAPSED_ROWS = 5;

const URGENCY = ["failure", "cancelled", "running", "queued", "waiting", "success", "skipped"];

/** Sort jobs by status, most urgent first. The sort is stable. */
export const sortByUrgency = (jobs) => jobs.toSorted((a, b) => URGENCY.indexOf(a.status) - URGENCY.indexOf(b.status));

/** Return `[[status, count]]`, most urgent first. */
export function countByStatus(jobs) {
  const counts = new Map();
  for (const job of sortByUrgency(jobs)) counts.set(job.status, (counts.get(job.status) ?? 0) + 1);
  return [...counts];
}

/**
 * Lay out a run's graph as `{boxes, lines, width, height}`. A box holds a job with all its matrix combinations. Boxes
 * with more than ROWS_MAX rows are collapsed unless their key is in `expanded`. `lines` are SVG paths.
 */
export function layoutGraph(jobs, expanded = new Set()) {
  const boxes = collapseLayers(buildBoxes(jobs, expanded), expanded);
  const { layers, lines } = buildLayers(boxes);
  arrange(layers);
  const bottoms = boxes.map((box) => box.y + box.height);
  return {
    boxes: layers.flat().filter((box) => box.jobs),
    lines: lines.map(buildPath),
    width: layers.length * (BOX_WIDTH + LAYER_GAP) - LAYER_GAP + 2 * MARGIN,
    height: Math.max(0, ...bottoms) + MARGIN,
  };
}

function buildBoxes(jobs, expanded) {
  const byName = Map.groupBy(jobs, (job) => job.job);
  const boxById = new Map();
  const boxes = [...byName].map(([name, matrixJobs]) => {
    const isMatrix = matrixJobs.length > 1 || (matrixJobs[0].id !== name && !isUnexpanded(matrixJobs[0]));
    const title = isMatrix ? getMatrixTitle(matrixJobs) ?? name : getFullName(matrixJobs[0]);
    const box = { key: name, name: title, jobs: matrixJobs, isMatrix, ...selectRows(matrixJobs, expanded.has(name)), needs: new Set() };
    for (const id of [name, ...matrixJobs.map((matrixJob) => matrixJob.id)]) boxById.set(id, box);
    return initGeometry(box);
  });
  for (const box of boxes) {
    for (const need of new Set(box.jobs.flatMap((job) => job.needs))) {
      const needed = boxById.get(need);
      if (needed && needed !== box) box.needs.add(needed);
    }
  }
  assignLayers(boxes);
  removeTransitiveEdges(boxes);
  return boxes;
}

/** Select the visible rows of a box. */
function selectRows(matrixJobs, isExpanded) {
  const isCollapsible = matrixJobs.length > ROWS_MAX;
  const rows = isCollapsible && !isExpanded ? sortByUrgency(matrixJobs).slice(0, COLLAPSED_ROWS) : matrixJobs;
  return { rows, isCollapsible, hiddenCount: matrixJobs.length - rows.length };
}

function initGeometry(box) {
  const rows = box.isMatrix ? 1 + box.rows.length + (box.isCollapsible ? 1 : 0) : 1;
  return Object.assign(box, { layer: 0, x: 0, y: 0, height: rows * ROW_HEIGHT + 2 * BOX_PADDING });
}

/** Put each box in a later layer than its dependencies. The round limit also ends the loop for an (invalid) cycle. */
function assignLayers(boxes) {
  for (let round = 0, moved = true; moved && round < boxes.length; round++) {
    moved = false;
    for (const box of boxes) {
      const layer = Math.max(0, ...[...box.needs].map((need) => need.layer + 1));
      moved ||= layer !== box.layer;
      box.layer = layer;
    }
  }
}

/** Remove dependencies that are implied by others (transitive reduction). */
function removeTransitiveEdges(boxes) {
  for (const box of boxes) {
    for (const need of [...box.needs]) {
      const isLong = need.layer < box.layer - 1;
      if (isLong && [...box.needs].some((other) => other !== need && dependsOn(other, need))) box.needs.delete(need);
    }
  }
}

function dependsOn(box, target) {
  const visited = new Set([box]);
  for (const current of visited) {
    if (current.needs.has(target)) return true;
    for (const need of current.needs) if (need.layer > target.layer) visited.add(need);
  }
  return false;
}

/** Replace the excess boxes of each crowded layer with one placeholder box. */
function collapseLayers(boxes, expanded) {
  const placeholders = new Map();
  const result = [];
  for (const [layer, layerBoxes] of Map.groupBy(boxes, (box) => box.layer)) {
    const key = `layer ${layer}`;
    const visibleCount = layerBoxes.length > ROWS_MAX && !expanded.has(key) ? ROWS_MAX - 1 : layerBoxes.length;
    const urgent = visibleCount < layerBoxes.length ? new Set(sortByUrgency(layerBoxes.map(getMostUrgentStatus)).slice(0, visibleCount).map((entry) => entry.box)) : null;
    const hidden = urgent ? layerBoxes.filter((box) => !urgent.has(box)) : [];
    result.push(...layerBoxes.filter((box) => !urgent || urgent.has(box)));
    if (!hidden.length) continue;
    const jobs = hidden.flatMap((box) => box.jobs);
    const needs = new Set(hidden.flatMap((box) => [...box.needs]));
    const placeholder = Object.assign(initGeometry({ key, name: "", jobs, isMatrix: false, rows: [], isCollapsible: true, hiddenCount: hidden.length, needs }), { layer });
    for (const box of hidden) placeholders.set(box, placeholder);
    result.push(placeholder);
  }
  for (const box of result) box.needs = new Set([...box.needs].map((need) => placeholders.get(need) ?? need));
  return result;
}

const getMostUrgentStatus = (box) => ({ box, status: sortByUrgency(box.jobs)[0].status });

/** Group boxes into layers, adding a bend point wherever an edge crosses a layer so that it passes between boxes. */
function buildLayers(boxes) {
  const layers = Array.from({ length: Math.max(0, ...boxes.map((box) => box.layer + 1)) }, () => []);
  for (const box of boxes) layers[box.layer].push(Object.assign(box, { predecessors: [], successors: [] }));
  const lines = boxes.flatMap((box) => [...box.needs].map((need) => routeEdge(need, box, layers)));
  return { layers, lines };
}

function routeEdge(need, box, layers) {
  const points = [need];
  for (let layer = need.layer + 1; layer < box.layer; layer++) {
    const bend = { layer, x: 0, y: 0, height: 2, predecessors: [], successors: [] };
    layers[layer].push(bend);
    points.push(bend);
  }
  points.push(box);
  for (let i = 1; i < points.length; i++) {
    points[i].predecessors.push(points[i - 1]);
    points[i - 1].successors.push(points[i]);
  }
  return points;
}

/** Order each layer by the barycenter of its neighbors, sweeping back and forth, then assign coordinates. */
function arrange(layers) {
  layers.forEach((layer) => stackBoxes(layer, () => 0));
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    const isForward = sweep % 2 === 0;
    for (const layer of isForward ? layers : layers.toReversed()) {
      const preferred = new Map(layer.map((box) => [box, getBarycenter(isForward ? box.predecessors : box.successors) ?? getCenter(box)]));
      layer.sort((a, b) => preferred.get(a) - preferred.get(b));
      stackBoxes(layer, (box) => preferred.get(box) - box.height / 2);
    }
  }
  const top = Math.min(...layers.flat().map((box) => box.y));
  layers.forEach((layer, number) => {
    for (const box of layer) {
      box.x = MARGIN + number * (BOX_WIDTH + LAYER_GAP);
      box.y += MARGIN - top;
    }
  });
}

/**
 * Place boxes in order, as close as possible to their preferred positions. Overlapping boxes share the displacement.
 */
function stackBoxes(layer, getPreferredTop) {
  const groups = [];
  let offset = 0;
  for (const box of layer) {
    let group = { boxes: [[box, offset]], sum: getPreferredTop(box) - offset };
    offset += box.height + BOX_GAP;
    while (groups.length && getGroupTop(groups.at(-1)) > getGroupTop(group)) {
      const above = groups.pop();
      group = { boxes: [...above.boxes, ...group.boxes], sum: above.sum + group.sum };
    }
    groups.push(group);
  }
  for (const group of groups) for (const [box, boxOffset] of group.boxes) box.y = getGroupTop(group) + boxOffset;
}

const getGroupTop = (group) => group.sum / group.boxes.length;
const getCenter = (box) => box.y + box.height / 2;
const getBarycenter = (boxes) => (boxes.length ? boxes.reduce((sum, box) => sum + getCenter(box), 0) / boxes.length : null);

/** Return the SVG path from the right side of one box to the left side of another, horizontal through each bend. */
function buildPath([first, ...rest]) {
  let x = first.x + BOX_WIDTH;
  let y = getCenter(first);
  let path = `M${x} ${y.toFixed(1)}`;
  for (const point of rest) {
    const [toX, toY] = [point.x, getCenter(point)];
    const half = (x + toX) / 2;
    path += `C${half} ${y.toFixed(1)} ${half} ${toY.toFixed(1)} ${toX} ${toY.toFixed(1)}`;
    if (!point.jobs) path += `H${toX + BOX_WIDTH}`;
    [x, y] = [point.jobs ? toX : toX + BOX_WIDTH, toY];
  }
  return path;
}
