// The preview of the next scheduled runs.

import { now } from '../../api.js';
import { dateTime } from '../../format.js';
import { card, emptyState, table, time } from '../../widgets.js';
import { nodeLink, sourceLabel } from './labels.js';

const RUNS_SHOWN = 6;

// Returns `{ node, task, at }` for the scheduled runs, the earliest first.
export function upcoming(nodes) {
  const runsOf = (node) => (
    node.tasks.flatMap((task) => task.next_runs.map((at) => ({ node, task, at }))));
  return nodes.flatMap(runsOf).sort((one, other) => Date.parse(one.at) - Date.parse(other.at));
}

export const dueTime = ({ at }) => (Date.parse(at) <= now() + 2000 ? 'due now' : time(at));

export function scheduleCard(nodes) {
  const all = upcoming(nodes);
  const isFirst = ({ task, at }) => at === task.next_runs[0];
  const firsts = all.filter(isFirst);
  // Only a few runs of each task are known, so a merged list of them all would have gaps.
  const rows = firsts.length > 1 ? firsts.slice(0, Math.max(RUNS_SHOWN, nodes.length)) : all;
  const note = firsts.length > rows.length && `of ${rows.length} out of ${firsts.length} tasks`;
  const columns = [
    { title: 'Node', cell: (run) => nodeLink(run.node) },
    { title: 'Task', cell: (run) => sourceLabel(run.task.source) },
    { title: 'Time', class: 'nowrap wide-only', cell: (run) => dateTime(run.at).slice(0, -3) },
    { title: 'Starts', class: 'number', cell: dueTime },
  ];
  const text = 'A task runs by its period, unless its node is paused or its host is unavailable.';
  return card({ title: 'Next runs', note, flush: true },
    rows.length > 0
      ? table({ label: 'Next runs', columns, rows })
      : emptyState({ icon: 'clock', title: 'Nothing is scheduled', text }));
}
