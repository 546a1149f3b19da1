// Searches names and contents below a directory.

import { get } from '../../api.js';
import { h } from '../../dom.js';
import { plural, sentence } from '../../format.js';
import { href, navigate } from '../../router.js';
import { emptyState, icon, notice } from '../../widgets.js';
import { inBackground } from './cache.js';
import { entryTable } from './entries.js';
import { parentOf, treeUrl } from './paths.js';

const STOPPED = {
  limit: 'There are more matches. Use a longer text, or search in a subdirectory.',
  time: 'The search ran out of time and is incomplete. Search in a subdirectory.',
};

export function loadSearch(path, { search: text, content }) {
  const query = { path, text, content };
  return inBackground(href('search', query), () => get('tree/search', query));
}

export function searchForm({ path, stat }, { search = '', content }) {
  const directory = stat?.kind === 'directory' ? path : parentOf(stat ? path : '/');
  const onsubmit = (event) => {
    event.preventDefault();
    navigate(treeUrl(directory, Object.fromEntries(new FormData(event.target))));
  };
  const field = { type: 'search', name: 'search', placeholder: `Search in ${directory}` };
  const option = { type: 'checkbox', name: 'content', value: 'true', checked: Boolean(content) };
  return h('form.tree-search', { role: 'search', onsubmit },
    h('input', { ...field, 'aria-label': 'Search', value: search }),
    h('label.nowrap', h('input', option), ' Contents too'),
    h('button', icon('search'), 'Search'));
}

export function searchResults({ path, search: { value, error } }, { search, content }) {
  if (error) return h('div.card-body', notice('bad', sentence(error.message)));
  const everywhere = h('a', { href: treeUrl('/', { search, content }) }, 'Search the whole tree');
  const summary = value ? plural(value.matches.length, 'match', 'matches') : 'Searching…';
  return [
    h('div.tree-bar', h('span', { role: 'status' }, summary), path !== '/' && everywhere),
    value?.stopped && h('div.card-body', notice('warn', STOPPED[value.stopped])),
    value?.matches.length > 0 && entryTable('Matches', value.matches, (it) => it),
    value?.matches.length === 0 && emptyState({
      icon: 'search',
      title: `No ${content ? 'name or text' : 'name'} with “${search}” was found`,
      text: 'The search is literal, and ignores case.',
    }),
  ];
}
