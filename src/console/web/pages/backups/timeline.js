// Draws the past, current and next runs of nodes on a time axis.

import { now } from '../../api.js';
import { h } from '../../dom.js';
import { bytes, dateTime, duration, plural } from '../../format.js';
import { href, navigate } from '../../router.js';
import { badge, card, meter, prose, tabs } from '../../widgets.js';
import { judged, muted, nodeLink, secondsBetween, toneOf } from './labels.js';

const HOUR_MS = 3_600_000;
// The axis divides the past `hours` into `steps`, and has one more step for the future.
const RANGES = [
  { name: 'hour', title: 'Hour', hours: 1, steps: 6 },
  { name: 'day', title: 'Day', hours: 24, steps: 6 },
  { name: 'week', title: 'Week', hours: 7 * 24, steps: 7 },
  { name: 'month', title: 'Month', hours: 30 * 24, steps: 6 },
];
const LEGEND = {
  ok: 'complete',
  warn: 'suspect or pending',
  bad: 'failed or bad',
  info: 'running',
  planned: 'scheduled',
};

export function timelineCard(nodes, params) {
  const range = RANGES.find(({ name }) => name === params.range) ?? RANGES[1];
  const { hours, steps } = range;
  const step = (hours * HOUR_MS) / steps;
  const position = (time) => (100 * (steps + (new Date(time) - now()) / step)) / (steps + 1);
  const choices = RANGES.map(({ name, title }) => (
    { title, href: href('/backups', { ...params, range: name }), current: name === range.name }));
  const tick = (_, index) => (
    h('span', index === steps ? 'now' : `−${duration(((steps - index) * step) / 1000)}`));
  return card({ title: 'Runs', actions: h('div.run-ranges', tabs('Time range', choices)) },
    h('div.run-lanes', { style: { '--step': `${100 / (steps + 1)}%` } },
      nodes.map((node) => lane(node, position)),
      h('div.run-axis', { 'aria-hidden': true }, Array.from({ length: steps + 1 }, tick))),
    h('div.row.run-legend', Object.entries(LEGEND).map(([tone, text]) => (
      h('span.row', h('span.run-mark', { class: tone }), text)))));
}

// The marks are for the eye and the mouse. A node's page lists the same runs in tables.
function lane(node, position) {
  const mark = (start, end, properties) => {
    const [left, right] = [Math.max(position(start), 0), Math.min(position(end), 100)];
    const style = { right: `${(100 - right).toFixed(1)}%`, width: `${(right - left).toFixed(1)}%` };
    return right >= 0 && left <= 100 && h('span.run-mark', { ...properties, style });
  };
  const shown = node.runs.filter((run) => position(run.finished) >= 0);
  const runs = shown.map((run) => ({ ...run, outcome: judged(run) }));
  const flawed = runs.filter((run) => run.outcome !== 'complete');
  const summary = `${plural(runs.length, 'run')} of ${node.name}, ${flawed.length} not complete`;
  const oldest = node.runs.findLast((run) => run.snapshot)?.started;
  const planned = (time) => mark(time, time, { class: 'planned', title: dateTime(time) });
  return h('div.run-lane', { key: node.name },
    nodeLink(node),
    h('div.run-track', { role: 'img', 'aria-label': summary },
      node.runs_truncated && mark(0, oldest, { class: 'cut', title: 'Older runs are not shown' }),
      node.tasks.flatMap((task) => task.next_runs).map(planned),
      runs.toReversed().map((run) => mark(run.started, run.finished, describe(node, run))),
      node.running?.started &&
        mark(node.running.started, now(), { class: 'info', title: node.running.activity })));
}

function describe(node, { strategy, outcome, started, finished, snapshot, bytes: size }) {
  const took = duration(secondsBetween(started, finished));
  const facts = [`${strategy}: ${outcome}`, dateTime(started), took, snapshot && bytes(size)];
  return {
    class: toneOf(outcome),
    title: facts.filter(Boolean).join(' · '),
    onclick: () => navigate(href('/backups', { node: node.name, snapshot })),
  };
}

export function runningCard(nodes) {
  const running = nodes.filter((node) => node.running);
  return running.length > 0 &&
    card({ title: 'In progress' }, h('div.stack', running.map(progress)));
}

// A run's total is not known in advance, so the bar compares its time with that of the last one.
function progress(node) {
  const { activity, started, previous_seconds: previous } = node.running;
  const elapsed = Math.floor(secondsBetween(started, now()));
  const comparison = previous ? `; the last run took ${duration(previous)}` : '';
  return h('div', { key: node.name },
    h('div.row',
      nodeLink(node),
      badge(started ? 'backup' : 'prune', 'info'),
      h('span.break', prose(activity)),
      started && h('span.actions', muted(`${duration(elapsed)} so far${comparison}`))),
    elapsed < previous && meter(`Time of ${node.name} against its last run`, elapsed / previous));
}
