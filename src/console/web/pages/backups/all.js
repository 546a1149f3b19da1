// The view of all backup nodes.

import { get, isAdmin } from '../../api.js';
import { h } from '../../dom.js';
import { bytes, count, plural } from '../../format.js';
import { href, navigate } from '../../router.js';
import { badge, card, emptyState, notice, pageHeader, stat, table, time } from '../../widgets.js';
import { runButton, scheduleButton } from './actions.js';
import { PROBLEMS, distinctProblems, muted, nodeLink, staleNotice, stateBadge } from './labels.js';
import { copiesAndSchedule } from './matrix.js';
import { dueTime, upcoming } from './schedule.js';
import { runningCard, timelineCard } from './timeline.js';

// The node in which keepfs saves its own tree.
const TREE_NODE = '.keepfs-tree';
const HINTS = { waiting: 'A task has no backup yet', idle: 'It has no tasks and no backup' };
const NO_NODES = {
  icon: 'backup',
  title: 'No backups of files yet',
  text: 'Schedule one on a replica\'s host. It is encrypted and copied to the other replicas.',
  command: 'keepfs backup schedule /etc',
};

export default { load: () => get('backups'), render };

function render(report, params) {
  const { nodes, omitted } = report;
  const filter = (params.filter ?? '').toLowerCase();
  const matches = (text) => text?.toLowerCase().includes(filter);
  const shown = nodes.filter((node) => [node.name, node.host, node.health].some(matches));
  const reason = isAdmin() ? 'the list is at its limit' : 'viewers see only public nodes';
  return [
    pageHeader('Backups', { actions: [nodes.length > 0 && filterInput(params), scheduleButton()] }),
    staleNotice(report),
    omitted > 0 && notice('info', `${plural(omitted, 'node')} not shown: ${reason}.`),
    omitted === 0 && nodes.every(({ name }) => name === TREE_NODE) &&
      card({}, emptyState(NO_NODES)),
    nodes.length > 0 && [summary(report), nodesCard(shown), runningCard(shown)],
    shown.length > 0 && [
      timelineCard(shown, params),
      copiesAndSchedule(shown),
    ],
  ];
}

function filterInput(params) {
  const oninput = ({ target }) => (
    navigate(href('/backups', { ...params, filter: target.value }), { replace: true }));
  const label = 'Filter nodes';
  const value = params.filter;
  return h('input', { type: 'search', placeholder: label, 'aria-label': label, value, oninput });
}

function summary({ nodes, lacking_copy: lackingCopy }) {
  const { ok = [], ...others } = Object.groupBy(nodes, (node) => node.health);
  const rest = Object.entries(others).map(([health, group]) => `${group.length}\u00a0${health}`);
  const finished = (node) => Date.parse(lastGood(node));
  const stored = nodes.filter((node) => node.newest);
  const [oldest] = nodes.filter(lastGood).toSorted((one, other) => finished(one) - finished(other));
  const lacking = nodes.find((node) => !lastGood(node) && node.tasks.length > 0);
  const age = oldest ? time(lastGood(oldest)) : '–';
  const [next] = upcoming(nodes);
  const snapshots = nodes.reduce((sum, node) => sum + node.snapshots, 0);
  return h('div.stats',
    stat(lackingCopy > 0 ? 'Nodes saved' : 'Nodes ok',
      `${count(ok.length + lackingCopy)} of ${count(nodes.length)}`, rest.join(', ')),
    stat('Least recent backup', lacking ? 'never' : age, (lacking ?? oldest)?.name),
    stat('Next run', next ? dueTime(next) : '–', next?.node.name ?? 'nothing is scheduled'),
    stat('Snapshots', count(snapshots), `of ${plural(stored.length, 'node')}`));
}

function nodesCard(rows) {
  const size = ({ newest }) => (newest ? bytes(newest.bytes) : muted('–'));
  const space = (field) => (node) => (node.space ? bytes(node.space[field]) : muted('–'));
  const next = (node) => upcoming([node]).slice(0, 1).map(dueTime)[0] ?? muted('–');
  const remark = ({ tasks }) => tasks.some((task) => !task.last_good) && muted(', partial');
  const good = (node) => (lastGood(node) ? [time(lastGood(node)), remark(node)] : muted('never'));
  const run = (node) => runButton(node);
  const columns = [
    { title: 'Node', cell: nodeLink },
    { title: 'State', cell: state },
    { title: 'Host', class: 'wide-only', cell: (node) => node.host },
    { title: 'Last good', cell: good },
    { title: 'Newest size', class: 'number wide-only', cell: size },
    { title: 'Stored', class: 'number wide-only', cell: space('stored_bytes') },
    { title: 'In grace', class: 'number wide-only', cell: space('waiting_bytes') },
    { title: 'Snapshots', class: 'number wide-only', cell: (node) => count(node.snapshots) },
    { title: 'Next run', class: 'number wide-only', cell: next },
    isAdmin() && { title: 'Actions', hideTitle: true, class: 'number wide-only', cell: run },
  ].filter(Boolean);
  return card({ title: 'Nodes', flush: true },
    rows.length > 0
      ? table({ label: 'Nodes', columns, rows, key: (node) => node.name })
      : emptyState({ icon: 'search', title: 'No node has such a name, host or state' }));
}

function state(node) {
  const { health, running } = node;
  const [worst, ...more] = distinctProblems(node);
  const hint = worst ? PROBLEMS[worst.kind].title : HINTS[health];
  return h('span.row',
    stateBadge(health),
    running && badge('running', 'info'),
    hint && h('span.muted.wide-only', { title: worst?.detail },
      hint, more.length > 0 && `, and ${more.length} more`));
}

// Returns the oldest among the tasks' last good backups, as `keepfs backup status` does.
// A task that has none does not count.
function lastGood({ tasks, newest }) {
  const times = tasks.map((task) => task.last_good).filter(Boolean);
  return times.toSorted()[0] ?? newest?.finished;
}
