// The listing of a directory in a snapshot.

import { h } from '../../dom.js';
import { bytes, dateTime, plural } from '../../format.js';
import { card, emptyState, icon, table } from '../../widgets.js';
import { downloadButton } from './actions.js';
import { link, muted, pager, trail } from './labels.js';

const ICONS = { directory: 'folder', symlink: 'link' };

// Returns links to the directories on `params.path`.
export function pathTrail(params) {
  const names = params.path.split('/').filter(Boolean);
  const step = (name, depth) => {
    const path = `/${names.slice(0, depth).join('/')}`;
    return depth === names.length ? name : link({ ...params, path, from: null }, name);
  };
  return trail(...['Top', ...names].map(step));
}

export const fileSize = (entry) => entry.kind === 'file' && bytes(entry.bytes);

export function filesCard({ entries, total, next }, params) {
  const { node, snapshot, path } = params;
  const placeOf = ({ name }) => ({ node, snapshot, path: `${path.replace(/\/$/, '')}/${name}` });
  const name = (entry) => h('span.backup-name',
    muted(icon(ICONS[entry.kind] ?? 'file')), ' ',
    entry.kind === 'directory' ? link(placeOf(entry), entry.name) : entry.name,
    entry.target && muted(` → ${entry.target}`));
  const save = (entry) => (entry.kind === 'file' || entry.kind === 'directory'
    ? downloadButton(placeOf(entry), { label: `Download ${entry.name}` })
    : muted(entry.kind));
  const modified = (entry) => entry.modified && dateTime(entry.modified);
  const columns = [
    { title: 'Name', cell: name },
    { title: 'Size', class: 'number', cell: fileSize },
    { title: 'Modified', class: 'nowrap wide-only', cell: modified },
    { title: 'Mode', class: 'wide-only', cell: (entry) => entry.mode },
    { title: 'Owner', class: 'wide-only', cell: (entry) => `${entry.uid}:${entry.gid}` },
    { title: 'Download', hideTitle: true, class: 'number', cell: save },
  ];
  const actions = downloadButton({ node, snapshot, path }, { text: 'Download as tar' });
  const note = plural(total, 'entry', 'entries');
  return card({ key: 'files', title: pathTrail(params), note, actions, flush: true },
    total > 0
      ? table({ label: 'Files', columns, rows: entries, key: (entry) => entry.name })
      : emptyState({ icon: 'folder', title: 'This directory is empty' }),
    pager(params, next));
}
