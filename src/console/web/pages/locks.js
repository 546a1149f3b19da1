// The page "Locks and sessions". Its parameters are `tab` and `filter`, or `inode` for one lock.

import { get } from '../api.js';
import { h } from '../dom.js';
import { currentParams, href, navigate } from '../router.js';
import { pageHeader, tabs } from '../widgets.js';
import { electionList, jobList } from './locks/jobs.js';
import { lockList, oneLock } from './locks/queues.js';
import { sessionLists } from './locks/sessions.js';

const TITLE = 'Locks and sessions';
const TYPING_PAUSE_MS = 200;
// A tab's name is also its route in the API.
const TABS = [
  { name: 'locks', title: 'Locks', hint: 'path, host or process', render: lockList },
  { name: 'elections', title: 'Elections', hint: 'name or host', render: electionList },
  { name: 'jobs', title: 'Once jobs', hint: 'name', render: jobList },
  { name: 'sessions', title: 'Sessions', hint: 'host or session id', render: sessionLists },
];

const tabNamed = (name) => TABS.find((tab) => tab.name === name) ?? TABS[0];
let typingTimer;

export default {
  title: TITLE,
  load: ({ tab, filter, inode }) =>
    (inode ? get('locks/queue', { inode }) : get(tabNamed(tab).name, { filter })),
  render(data, { tab, filter, inode }) {
    const current = tabNamed(tab);
    const link = ({ name, title }) =>
      ({ title, href: href('/locks', { tab: name, filter }), current: name === current.name });
    const actions = inode ? h('a.button', { href: '/locks' }, 'All locks') : filterField(current);
    return [
      pageHeader(TITLE, { actions }),
      tabs('Views', TABS.map(link)),
      inode ? oneLock(data) : current.render(data, filter),
    ];
  },
};

function filterField({ hint }) {
  const apply = (field) => {
    if (!field.isConnected || location.pathname !== '/locks') return;
    navigate(href('/locks', { ...currentParams(), filter: field.value }), { replace: true });
  };
  return h('input.lock-filter', {
    type: 'search',
    'aria-label': 'Filter',
    placeholder: `Filter by ${hint}`,
    maxlength: 1000,
    // The parameters of the loaded data can be older than the typed text.
    value: currentParams().filter ?? '',
    oninput({ target }) {
      clearTimeout(typingTimer);
      typingTimer = setTimeout(apply, TYPING_PAUSE_MS, target);
    },
  });
}
