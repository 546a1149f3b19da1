// The differences between two snapshots.

import { h } from '../../dom.js';
import { count } from '../../format.js';
import { href, navigate } from '../../router.js';
import { card, emptyState, notice, table } from '../../widgets.js';
import { downloadButton } from './actions.js';
import { fileSize, pathTrail } from './files.js';
import { link, shellWord, sourceText } from './labels.js';
import { snapshotTitle } from './node.js';

const TONES = { added: 'ok', removed: 'bad', modified: 'info', type: 'warn' };

export function changesCard({ changes, unreadable, truncated }, candidates, params) {
  const groups = Object.entries(Object.groupBy(changes, (row) => row.change));
  const note = groups.map(([change, rows]) => `${count(rows.length)} ${change}`).join(', ');
  const sides = [`${params.node}@${params.old}`, params.snapshot].map(shellWord).join(' ');
  const actions = controls(candidates, params);
  const verdict = params.metadata ? 'Nothing has changed' : 'No contents have changed';
  const isComplete = !truncated && unreadable.length === 0;
  return [
    unreadable.length > 0 && notice('bad', h('strong', 'Some directories cannot be compared.'),
      h('ul.backup-list', unreadable.map((reason) => h('li', reason)))),
    truncated && notice('warn', 'This list is incomplete. Compare a subdirectory, or run ',
      h('code', `keepfs backup diff ${sides}`)),
    card({ key: 'changes', title: pathTrail(params), note, actions, flush: true },
      changes.length > 0
        ? table({ label: 'Changes', columns: columns(params), rows: changes })
        : isComplete && emptyState({ icon: 'ok', title: verdict })),
  ];
}

// Several tasks can have one name.
function title(snapshot) {
  const { source, restic_host: host } = snapshot;
  const task = source ? [source.strategy, sourceText(source), host && `on ${host}`] : [];
  return [snapshotTitle(snapshot), ...task].filter(Boolean).join(' ');
}

function controls(candidates, params) {
  const set = (change) => navigate(href('/backups', { ...params, ...change }), { replace: true });
  const isListed = candidates.some(({ name }) => name === params.old);
  const option = (other) => h('option', { key: other.name, value: other.name }, title(other));
  const choose = ({ target }) => set({ old: target.value });
  const toggle = ({ target }) => set({ metadata: target.checked || null });
  return [
    h('label.row', 'Since', h('select.snapshot-choice', { value: params.old, onchange: choose },
      candidates.map(option), !isListed && option({ name: params.old }))),
    h('label.row',
      h('input', { type: 'checkbox', checked: params.metadata === 'true', onchange: toggle }),
      'Metadata too'),
  ];
}

function columns(params) {
  const { node, old, snapshot } = params;
  const relative = (path) => path.slice(params.path.length).replace(/^\//, '') || '.';
  const name = ({ kind, path }) => h('span.backup-name',
    kind === 'directory' ? link({ ...params, path }, `${relative(path)}/`) : relative(path));
  const version = (text, side, path) => (
    downloadButton({ node, snapshot: side, path }, { text, label: `${text} version of ${path}` }));
  const versions = ({ change, kind, path }) => kind === 'file' && [
    (change === 'removed' || change === 'modified') && version('Old', old, path),
    ' ',
    change !== 'removed' && version('New', snapshot, path),
  ];
  return [
    { title: 'Change', cell: ({ change }) => h('span.badge', { class: TONES[change] }, change) },
    { title: 'Path', class: 'backup-fill', cell: name },
    { title: 'Size', class: 'number wide-only', cell: fileSize },
    { title: 'Download', hideTitle: true, class: 'number', cell: versions },
  ];
}
