// The view of one node: its problems, its tasks, and its snapshots with their retention.

import { get, isAdmin } from '../../api.js';
import { h } from '../../dom.js';
import { bytes, count, dateTime, plural } from '../../format.js';
import { href } from '../../router.js';
import { badge, card, emptyState, notice, pageHeader, prose, table, time } from '../../widgets.js';
import { runButton } from './actions.js';
import {
  PROBLEMS, damageNotice, distinctProblems, link, muted, pager, shellWord, snapshotBadge,
  sourceLabel, staleNotice, stateBadge, trail,
} from './labels.js';
import { copiesAndSchedule } from './matrix.js';
import { runningCard, timelineCard } from './timeline.js';

// The reasons of `keepfs backup prune` that are unclear after the word "keep".
const REASONS = {
  'no rule': 'no retention rule applies',
  '`backup` reads as it': 'latest stream',
  within: 'within the age limit',
};

export default { load, render };

async function load({ node, from }) {
  const requests = [get('backups', { node }), get('backups/snapshots', { node, from })];
  const [report, page] = await Promise.all(requests);
  return { report, page };
}

function render({ report, page }, params) {
  const { nodes, nodes: [node] } = report;
  const title = [trail(link({}, 'Backups'), params.node), ' ', node && stateBadge(node.health)];
  const notes = [
    node?.host && `Runs on host ${node.host}`,
    node?.host_key && 'only its host has the key',
    node?.paused && 'paused',
    node?.space && `${bytes(node.space.stored_bytes)} stored`,
  ];
  const subtitle = notes.filter(Boolean).join(' · ');
  return [
    pageHeader(title, { subtitle, actions: node && runButton(node) }),
    staleNotice(report.stale ? report : page),
    node && [
      distinctProblems(node).map((problem) => problemNotice(problem, node)),
      graceNotice(node),
      runningCard(nodes),
      tasksCard(node),
      timelineCard(nodes, params),
      copiesAndSchedule(nodes),
    ],
    damageNotice(node),
    snapshotsCard(page, node, params),
  ];
}

function problemNotice({ kind, detail }, node) {
  const { tone, title } = PROBLEMS[kind];
  // A retry overwrites the report of the failed run.
  const earlier = href('/tree', { path: `/backup/node/${node.name}/run`, tab: 'history' });
  return notice(tone, h('strong', title),
    h('p', prose(detail ?? 'Administrators see the details.')),
    kind === 'run' && detail && node.running &&
      h('a', { href: earlier }, 'See the cause in the earlier run reports'));
}

function graceNotice({ name, space }) {
  const command = h('code', `keepfs backup free ${shellWord(name)}`);
  return space?.waiting_bytes > 0 && notice('info',
    h('p', `${bytes(space.waiting_bytes)} wait for the end of the grace period.`,
      isAdmin() && [' To free that space now, run ', command, ' on a replica.']));
}

function tasksCard(node) {
  const lastGood = (task) => h('span.row',
    task.last_good ? time(task.last_good) : muted('never'),
    task.failed && badge('last run failed', 'bad'));
  // A viewer also gets no settings from a private strategy.
  const unset = (text) => muted(isAdmin() ? text : '–');
  const run = (task) => task.runnable && runButton(node, task.source);
  const columns = [
    { title: 'Task', cell: (task) => sourceLabel(task.source) },
    { title: 'Period', class: 'wide-only', cell: (task) => task.period ?? unset('on request') },
    { title: 'Keep', cell: (task) => task.keep ?? unset('all') },
    { title: 'Last good', cell: lastGood },
    { title: 'Actions', hideTitle: true, class: 'number wide-only', cell: run },
  ];
  const path = `/backup/node/${node.name}`;
  const actions = h('a', { href: href('/tree', { path }) }, 'Open in the tree');
  const command = `keepfs backup schedule /etc --node ${shellWord(node.name)}`;
  return card({ title: 'Tasks', actions, flush: true },
    node.tasks.length > 0
      ? table({ label: 'Tasks', columns, rows: node.tasks })
      : emptyState({ icon: 'backup', title: 'This node has no tasks', command }));
}

function snapshotsCard(page, report, params) {
  const { node } = params;
  if (page.total === 0) {
    const command = report?.tasks.some((task) => task.runnable) &&
      `keepfs backup run ${shellWord(node)}`;
    const empty = emptyState({ icon: 'backup', title: 'No snapshots yet', command });
    return card({ title: 'Snapshots' }, empty);
  }
  const state = (row) => h('span', { title: row.problem }, snapshotBadge(row, report));
  const task = ({ source, restic_host: host }) => (
    [sourceLabel(source), host && h('span.muted.break', ' on ', h('bdi', host))]);
  const open = (row) => [
    link({ node, snapshot: row.name }, snapshotTitle(row)),
    h('div.snapshot-task', task(row)),
  ];
  const changes = (row) => isAdmin() && row.has_files && row.previous &&
    link({ node, snapshot: row.name, old: row.previous }, 'Changes');
  const columns = [
    { title: 'Finished', class: 'nowrap', cell: open },
    { title: 'State', cell: state },
    { title: 'Task', class: 'wide-only', cell: task },
    { title: 'Size', class: 'number wide-only', cell: (row) => bytes(row.bytes) },
    { title: 'Added', class: 'number wide-only', cell: (row) => bytes(row.added_bytes) },
    { title: 'Retention', cell: retentionLabel },
    { title: 'Compare', hideTitle: true, class: 'number wide-only', cell: changes },
  ];
  const kept = page.total - page.omitted - page.to_remove;
  const note = [
    `retention keeps ${count(kept)} and removes ${count(page.to_remove)}`,
    page.omitted > 0 && `; ${plural(page.omitted, 'older snapshot')} not listed`,
  ];
  return card({ title: 'Snapshots', note, flush: true },
    table({ label: 'Snapshots', columns, rows: page.snapshots, key: (row) => row.name }),
    pager(params, page.next));
}

export const snapshotTitle = ({ finished, name }) => (finished ? dateTime(finished) : name);

export function retentionLabel({ retention }) {
  if (!retention) return muted('–');
  const { decision, reasons, after } = retention;
  const when = after ? `after ${dateTime(after).slice(0, -3)}` : 'the next prune marks it';
  const why = reasons?.map((reason) => REASONS[reason] ?? reason).join(', ');
  const detail = h('span.muted.backup-retention', why ?? when);
  return [badge(decision, decision === 'keep' ? 'info' : undefined), ' ', detail];
}
