// The matrix of nodes by replicas and buckets.

import { h } from '../../dom.js';
import { card, emptyState, table } from '../../widgets.js';
import { muted, nodeLink, stateBadge } from './labels.js';
import { scheduleCard } from './schedule.js';

// With more replicas and buckets, the matrix takes the whole width of the page.
const HALF_WIDTH_HOLDERS = 3;
const MEANINGS = {
  ok: 'Has all of the newest snapshot',
  behind: 'Lacks part of the newest snapshot',
  damaged: 'Files of this or an older snapshot are missing or damaged',
  empty: 'There is no good snapshot to copy',
  away: 'The replica is not active',
  elsewhere: 'Other replicas hold this node',
  failing: 'Copying to the bucket fails',
  unknown: 'There is no current report',
};

export function copiesAndSchedule(nodes) {
  const rows = nodes.filter((node) => node.copies.length > 0);
  const holders = new Set(rows.flatMap((node) => node.copies.map((copy) => copy.holder)));
  const cards = [matrixCard(rows, holders), scheduleCard(nodes)];
  return holders.size > HALF_WIDTH_HOLDERS ? cards : h('div.columns', cards);
}

function matrixCard(rows, holders) {
  const column = (title) => ({ title, class: 'backup-holder', cell: (node) => cell(node, title) });
  const columns = [
    { title: 'Node', cell: nodeLink },
    ...[...holders].map(column),
    { title: 'Wanted', class: 'number wide-only', cell: (node) => node.wanted_copies },
  ];
  return card({ title: 'Copies', flush: true },
    rows.length > 0
      ? table({ label: 'Copies', columns, rows, key: (node) => node.name })
      : emptyState({ icon: 'server', title: 'No copies before the first backup' }));
}

function cell(node, holder) {
  const copy = node.copies.find((candidate) => candidate.holder === holder);
  if (!copy) return muted('–');
  const scrubbed = copy.scrubbed ? `. Every file was scrubbed since ${copy.scrubbed}` : '';
  return h('span', { title: MEANINGS[copy.state] + scrubbed }, stateBadge(copy.state));
}
