// The matrix of nodes by replicas and buckets.

import { h } from '../../dom.js';
import { card, emptyState, table } from '../../widgets.js';
import { muted, nodeLink, stateBadge } from './labels.js';

const MEANINGS = {
  ok: 'Has all of the newest snapshot',
  behind: 'Lacks part of the newest snapshot',
  damaged: 'Files are missing or damaged',
  away: 'The replica is not active',
  elsewhere: 'Other replicas hold this node',
  failing: 'Copying to the bucket fails',
  unknown: 'There is no current report',
};

export function matrixCard(nodes) {
  const rows = nodes.filter((node) => node.copies.length > 0);
  const holders = new Set(rows.flatMap((node) => node.copies.map((copy) => copy.holder)));
  const columns = [
    { title: 'Node', cell: nodeLink },
    ...[...holders].map((holder) => ({ title: holder, cell: (node) => cell(node, holder) })),
    { title: 'Wanted', class: 'number wide-only', cell: (node) => node.wanted_copies },
  ];
  return card({ title: 'Copies', note: 'of the newest good snapshot', flush: true },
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
