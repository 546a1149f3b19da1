// Shows the content of a file, or a page of a directory's entries.

import { isAdmin } from '../../api.js';
import { h } from '../../dom.js';
import { count } from '../../format.js';
import { currentParams, href, navigate } from '../../router.js';
import { badge, emptyState } from '../../widgets.js';
import { downloadButton } from './buttons.js';
import { cachedGet } from './cache.js';
import { hexView, textView } from './code.js';
import { editButton } from './editor.js';
import { entryTable, modified, sizeOf } from './entries.js';
import { baseName, parentOf, treeUrl } from './paths.js';

// This many characters always fit the API's limit of 255 bytes.
const FILTER_CHARS_MAX = 85;

export function loadContent({ path, kind, revision }, { filter, from }) {
  if (kind === 'directory') return cachedGet('tree/list', { path, filter, from });
  return kind === 'file' ? cachedGet('tree/content', { path }, revision) : null;
}

export function content({ stat, content: loaded }, params) {
  switch (stat.kind) {
    case 'directory': return directory(stat, loaded, params);
    case 'file': return file(stat, loaded);
    case 'symlink': return symlink(stat);
    case 'stream': {
      const link = h('a', { href: href('/backups', { node: stat.path.split('/')[3] }) }, 'Backups');
      const text = ['Its data is stored outside the tree. See ', link, '.'];
      return emptyState({ icon: 'backup', title: 'Backup stream', text });
    }
    default: return emptyState({ icon: 'file', title: `A ${stat.kind} has no content` });
  }
}

function directory(stat, page, { filter, from }) {
  const { path, details: { znode } } = stat;
  const oninput = ({ target }) =>
    navigate(treeUrl(path, { filter: target.value }), { replace: true });
  // The URL is newer than the loaded page while the user types.
  const value = currentParams().filter ?? '';
  const label = 'Filter by name';
  const field = { type: 'search', placeholder: label, maxlength: FILTER_CHARS_MAX };
  return [
    h('div.tree-bar',
      h('input', { ...field, 'aria-label': label, value, oninput }),
      znode?.data_path && h('a', { href: treeUrl(znode.data_path) }, 'Data of this znode'),
      lockLink(stat),
      pager(path, page, filter)),
    page.entries.length ? entryTable('Entries', page.entries, baseName) : emptyState({
      icon: 'folder',
      title: filter || from ? 'No entry matches' : 'This directory is empty',
      text: 'Entries appear here as soon as any host creates them.',
    }),
  ];
}

function pager(path, { entries, offset, total, previous, next }, filter) {
  const step = (label, from) => {
    const onclick = () => navigate(treeUrl(path, { filter, from }));
    return h('button.small', { disabled: !from, onclick }, label);
  };
  const range = `${count(offset + 1)}–${count(offset + entries.length)} of ${count(total)}`;
  return h('div.actions',
    h('span.muted', entries.length > 0 && range),
    (previous || next) && [step('Previous', previous), step('Next', next)]);
}

function lockLink({ inode, details }) {
  return details.locked && h('a', { href: href('/locks', { inode }) }, 'Locked: show the queue');
}

function file(stat, loaded) {
  const { text, hex, truncated } = loaded;
  const isEditable = text !== null && !truncated && !stat.read_only;
  return [
    h('div.tree-bar',
      h('span.muted', sizeOf(stat), ' · modified ', modified(stat)),
      hex && badge('binary'),
      text?.includes('\r\n') && badge('CRLF'),
      text?.startsWith('\ufeff') && badge('BOM'),
      lockLink(stat),
      h('div.actions',
        isAdmin() && stat.read_only && h('span.muted', `Not editable: ${stat.read_only}`),
        downloadButton({ path: stat.path }),
        isAdmin() && isEditable && editButton(stat.path, loaded))),
    hex && hexView(hex),
    text && textView(text),
    text === '' && emptyState({ icon: 'file', title: 'This file is empty' }),
    truncated && h('p.tree-bar.muted', 'The file continues. Download it to see the rest.'),
  ];
}

function symlink({ path, target }) {
  const name = h('bdi.mono', target);
  const destination = target.split('/').reduce((at, step) => {
    if (at === null || (at === '/' && step === '..')) return null;
    if (step === '' || step === '.') return at;
    return step === '..' ? parentOf(at) : `${at === '/' ? '' : at}/${step}`;
  }, target.startsWith('/') ? null : parentOf(path));
  const text = destination
    ? h('a', { href: treeUrl(destination) }, name)
    : [name, ', which each host resolves in its own filesystem'];
  return emptyState({ icon: 'link', title: 'Symbolic link', text: ['It points to ', text] });
}
